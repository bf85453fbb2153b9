// Parts of messages that cluster/api/tenant_view.c recognizes. Records, events and backup notes
// store only text, so the code that writes such a message and the code that reads it share these
// constants. After rewording one, add the last release's wording to tenant_view.c.
#pragma once

// Complete messages, which tenants see unchanged.
#define PHRASE_GUEST_POWERED_OFF "the guest powered off"
#define PHRASE_GUEST_REBOOTED    "the guest rebooted"
#define PHRASE_GUEST_EXITED      "the guest exited"
#define PHRASE_SHUT_DOWN         "it was shut down on request"
#define PHRASE_POWERED_OFF       "it was powered off on request"
#define PHRASE_DELETED           "the machine was deleted"
#define PHRASE_PLACING           "it is waiting for a host"
#define PHRASE_STARTING          "it is starting"
#define PHRASE_STOPPING          "it is stopping"
#define PHRASE_RESTARTING        "it is being restarted"
#define PHRASE_DELETING          "it is being deleted"
#define PHRASE_PROTECTED         "protected against the loss of its host"

// Starts a migration error that came from the other side. A cluster substitutes the host's name.
#define PHRASE_REJECTED "the destination rejected the migration: "

// Parts of messages that tenants only see a summary of.
#define PHRASE_BY_REPLICA         PHRASE_PROTECTED ", but a failover can lose"
#define PHRASE_NEEDS_BACKUP       "Restore a backup, or recreate it"
#define PHRASE_NO_FAILOVER        "it can no longer fail over"
#define PHRASE_UNPROTECTED        "it can't fail over automatically"
#define PHRASE_REPLICATING        "its replica is being updated"
#define PHRASE_DISK_TOO_SMALL     "--disk-size is smaller than the image"
#define PHRASE_UEFI_MEMORY        "UEFI firmware needs at least 128 MiB of memory"
#define PHRASE_MISSING_POOL       "missing a pool"
#define PHRASE_PANICKED           "the guest kernel panicked"
#define PHRASE_NO_HOST            "no host is eligible"
#define PHRASE_GIVEN_UP           "it failed and won't restart automatically"
#define PHRASE_SUPERSEDED         "a later request replaced this one"
#define PHRASE_DISKS_ONLY         "Pass --disks-only"
#define PHRASE_FREEZE             "freeze the file systems"
#define PHRASE_OMITTED            "isn't in the backup"
#define PHRASE_BACKUPS_INCOMPLETE "earlier backups may be incomplete"

// How a source's report of a slow migration starts. ferryd inserts the destination after it.
#define PHRASE_MIGRATING "migrating"
