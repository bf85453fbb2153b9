#include "programs/ferry-machine/receiver.h"

#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/free_space.h"
#include "base/ids.h"
#include "base/options.h"
#include "base/retry.h"
#include "base/text/hex.h"
#include "base/tls/tls_signer.h"
#include "host/disks/disk_files.h"
#include "host/images/sparse.h"
#include "host/pools/pools.h"
#include "programs/ferry-machine/machine_launch.h"
#include "programs/ferry-machine/machine_process.h"
#include "programs/ferry-machine/machine_saving.h"
#include "vmm/disks/variables_owner.h"

static int receiver_make_token(char token[MIGRATE_TOKEN_SIZE], struct error *err)
{
    uint8_t bytes[16];
    int r = random_bytes(bytes, sizeof(bytes));
    if (r < 0)
        return error_set_errno(err, -r, "cannot generate a token");
    hex_format(bytes, sizeof(bytes), token);
    return 0;
}

// Starts a process that reads and uses the private key, because this process becomes a machine,
// which must not have the key.
static int receiver_start_key(struct receiver *receiver, struct error *err)
{
    const struct tls_files files = {tls_source(receiver->tls_certificate),
                                    tls_source(receiver->tls_key), tls_source(receiver->tls_ca)};
    int signer, r = tls_signer_start_process(&files, TLS_SIGNER_SERVER, &signer, err);
    if (r == 0)
        r = tls_credentials_load_signed(&receiver->params.tls, files.certificate, signer, files.ca,
                                        err);
    return r; // never freed: the credentials are needed until the process exits
}

static int receiver_load_tls(struct receiver *receiver, struct error *err)
{
    const char *certificate = receiver->tls_certificate, *key = receiver->tls_key,
               *ca = receiver->tls_ca, *peer = receiver->tls_peer;
    bool tls = receiver->params.listen.tls;
    if (peer && !tls_subject_text_is_valid(peer))
        return error_set(err, EINVAL, "--tls-peer must be sha256:DIGEST or id:ID, not '%s'", peer);
    if (peer && !tls)
        return error_set(err, EINVAL, "--tls-peer requires a tls:// address, not '%s'",
                         receiver->listen);
    if (!tls)
        return certificate || key || ca
                   ? error_set(err, EINVAL, "TLS options require a tls:// address, not '%s'",
                               receiver->listen)
                   : 0;
    if (!certificate || !key || !ca)
        return error_set(
            err, EINVAL,
            "'%s' requires --tls-cert, --tls-key and --tls-ca for mutual authentication",
            receiver->listen);
    receiver->params.tls_peer = peer;
    return receiver_start_key(receiver, err);
}

enum { LIMIT_WITHOUT_DISKS = 128 << 20 };

// The cluster says which disks only the source has. Read-only ones may be here already: then their
// contents are compared. The seed in a machine's own directory is replaced, because it may be
// incomplete, unless the source may be using that very file.
static struct incoming_files plan_incoming_pool_disks(const struct receiver *receiver)
{
    const struct start_request *request = &receiver->request;
    const struct machine_config *devices = &request->grants->devices;
    struct incoming_files incoming_files = {.new_disks = request->lease->new_disks,
                                            .lease = request->lease,
                                            .expected = request->expected,
                                            .size_limit = receiver->new_disks_size,
                                            .extras_limit = LIMIT_WITHOUT_DISKS,
                                            .snapshot_limit = receiver->snapshots_size};
    for (unsigned i = 0; i < devices->disk_count; i++) {
        const struct disk_config *disk = &devices->disks[i];
        const bool is_own = disk->is_local || request->lease->new_disks == UINT32_MAX;
        const bool is_copied = is_own ? access(disk->path, F_OK) != 0 ||
                                            pool_is_seed(disk->path, &request->lease->uuid)
                                      : incoming_files_is_missing(request->lease, disk->path);
        if (disk->read_only && !is_copied)
            incoming_files.new_disks &= ~(1u << i);
        incoming_files.based_disks |= disk->base ? 1u << i : 0;
    }
    return incoming_files;
}

// A configuration from this host names all files. Without a token or certificates, anyone could
// fill this host's disks.
static struct incoming_files receiver_plan_files(const struct receiver *receiver)
{
    const char *directory = receiver->new_disks;
    bool off = directory ? strcmp(directory, "off") == 0 : receiver->insecure;
    const bool on = !off && !receiver->request.grants->config;
    return (struct incoming_files){.may_bring_disks = on,
                                   .extras_limit =
                                       on ? receiver->new_disks_size : LIMIT_WITHOUT_DISKS,
                                   .may_use_images = receiver->allow_images,
                                   .directory = off ? NULL : directory,
                                   .size_limit = receiver->new_disks_size,
                                   .image_name = receiver->image_name,
                                   .login = receiver->login,
                                   .removed_snapshots = receiver->removed_snapshots};
}

static int receiver_prepare(struct receiver *receiver, struct error *err)
{
    struct migration_target_params *params = &receiver->params;
    const struct machine_lease_params *lease = receiver->request.lease;
    const char *token = receiver->token;
    if (!receiver->listen)
        return error_set(err, EINVAL, "missing listen address. Pass --listen tcp://ADDRESS:PORT");
    const struct machine_config *own = &receiver->request.grants->devices;
    if (receiver->needs_variables && !variables_are_locked(own->firmware_vars))
        return error_set(err, EXDEV, "'%s' must be on storage shared by both hosts",
                         own->firmware_vars);
    params->discard_images = receiver->request.grants->config &&
                             !((receiver->creatable_files | receiver->unshared_files) & 3);
    receiver->request.incoming_files = receiver_plan_files(receiver);
    // If no source connects before the machine's first deadline, the receiver exits: the machine
    // could never run.
    if (lease)
        params->until_ns = lease->begin_until_ns                   ? lease->begin_until_ns
                           : lease->deadline_ns == LEASE_UNBOUNDED ? 0
                                                                   : lease->deadline_ns;
    int r = channel_address_parse(receiver->listen, true, &params->listen, err);
    if (!r)
        r = receiver_load_tls(receiver, err);
    if (r)
        return r;
    if (token && strcmp(token, "auto") == 0)
        return receiver_make_token(params->token, err);
    if (token && (!token[0] || strlen(token) >= sizeof(params->token)))
        return error_set(err, EINVAL, "--token must be 1 to %zu characters long",
                         sizeof(params->token) - 1);
    snprintf(params->token, sizeof(params->token), "%s", token ? token : "");
    if (!params->token[0] && !params->tls && !receiver->insecure)
        return error_set(err, EINVAL,
                         "refusing to listen on '%s' because anyone could send a machine to this "
                         "host. To authenticate senders, use a tls:// address or --token auto. To "
                         "accept the risk, pass --insecure",
                         receiver->listen);
    return 0;
}

int receiver_open(struct receiver *receiver, struct error *err)
{
    enum { PORT_WAIT_MS = 2000, PORT_PAUSE_MS = 20 };
    if (receiver_prepare(receiver, err))
        return STATUS_USAGE;
    // A machine that has just arrived frees its port when the source's last message reaches it.
    struct retry retry = retry_begin(PORT_WAIT_MS, PORT_PAUSE_MS);
    do {
        *err = (struct error){0};
        receiver->listen_fd = channel_listen(&receiver->params.listen, err);
    } while (receiver->listen_fd == -EADDRINUSE && retry_pause(&retry));
    return receiver->listen_fd < 0 ? STATUS_FAILED : STATUS_OK;
}

// Copies a read-only file (machine_image_fd()), which appears at `path` only once it's complete and
// durable. If another migration was faster, its file is kept, and compared like any existing one.
static int receiver_copy_file(struct start_request *request, unsigned which, const char *path,
                              bool replaces, struct error *err)
{
    char partial[PATH_MAX], uuid[UUID_TEXT_SIZE];
    if (incoming_files_make_parents(path, &request->lease->uuid, err) != 0)
        return -err->code;
    snprintf(partial, sizeof(partial), "%s.%.8s.partial", path,
             uuid_format(&request->lease->uuid, uuid));
    disk_files_delete_staged(partial); // a crash leaves it on file systems without O_TMPFILE
    auto_close int fd = disk_files_create_unnamed(partial);
    int r = fd;
    if (fd >= 0)
        r = which < 2 ? sparse_copy(migration_target_image(request->incoming, which),
                                    &(struct sparse_writer){.fd = fd, .limit = INT64_MAX})
                      : migration_target_fetch(request->incoming, which, fd);
    if (!r)
        r = free_space_check(fd, 0) ?: disk_files_link(fd, partial);
    if (!r)
        r = replaces ? disk_files_replace(partial, path, false, NULL)
                     : disk_files_move(partial, path, NULL);
    disk_files_delete_staged(partial);
    request->awaits_renewal |= which >= 2;
    return r && r != -EEXIST
               ? error_set_errno(err, -r, "cannot create '%s' on the destination", path)
               : 0;
}

// Ensures that the next boot uses the same file here as it would on the source.
static int receiver_provide_boot_file(struct receiver *receiver, unsigned which, const char *path,
                                      struct error *err)
{
    struct start_request *request = &receiver->request;
    const int image = migration_target_image(request->incoming, which);
    if (!path || image < 0 || machine_saving_is_same_image(image, path))
        return 0;
    const bool is_unshared = receiver->unshared_files >> which & 1;
    // ferry's own copy from an earlier stay may be out of date.
    const bool replaces = is_unshared && pool_is_copied(path, &request->lease->uuid);
    if (receiver->creatable_files >> which & 1 &&
        (replaces || incoming_files_is_missing(request->lease, path)) &&
        receiver_copy_file(request, which, path, replaces, err) != 0)
        return -err->code;
    if (!is_unshared || access(path, F_OK) != 0 || machine_saving_is_same_image(image, path))
        return 0;
    return error_set(err, EXDEV,
                     "file '%s' differs between the source and the destination. Replace or move "
                     "the destination's copy. If you updated the file on both hosts, restart the "
                     "machine to load the new version",
                     path);
}

// Provides the read-only files of a cluster machine before anything opens them. A cloud-init seed
// travels with the disks instead, so that a failed migration deletes it.
static int receiver_provide_files(struct receiver *receiver, const struct machine_config *config,
                                  struct error *err)
{
    struct start_request *request = &receiver->request;
    int r = receiver_provide_boot_file(receiver, 0, config->kernel, err)
                ?: receiver_provide_boot_file(receiver, 1, config->initrd, err);
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        const struct disk_config *disk = &request->grants->devices.disks[i];
        const struct disk_config *sent = &config->disks[i];
        const char *path = disk->base ?: disk->path;
        if (!(disk->base || disk->read_only) || strcmp(basename(path), "seed.iso") == 0 ||
            !incoming_files_is_missing(request->lease, path))
            continue;
        const bool may_create = receiver->creatable_files >> (2 + i) & 1;
        const bool is_guarded = receiver->guarded_files >> (2 + i) & 1;
        if (is_guarded && !may_create && !disk->base) // a missing base may not be needed
            return error_set(err, ENOENT,
                             "'%s' is missing on the destination, and a migration can't create it "
                             "there. Copy the file to that host",
                             path);
        // An operator can edit the record without the process, and so give another file this path.
        if (is_guarded && may_create &&
            !machine_offer_has_file(&migration_target_description(request->incoming)->offer, disk))
            return error_set(err, EXDEV,
                             "the running machine uses a different file than '%s' for disk%u. "
                             "Restart the machine before you migrate it",
                             path, disk->number);
        if (may_create && sent->number == disk->number && !sent->base == !disk->base &&
            sent->read_only == disk->read_only && migration_target_can_fetch(request->incoming, i))
            r = receiver_copy_file(request, 2 + i, path, false, err);
    }
    if (!r && incoming_files_is_missing(request->lease, config->firmware_vars))
        r = incoming_files_make_parents(config->firmware_vars, &request->lease->uuid, err);
    request->incoming_files = plan_incoming_pool_disks(receiver);
    return r;
}

static int receiver_become(struct receiver *receiver, struct migration_target *target,
                           struct error *err)
{
    struct machine_config *config = migration_target_config(target);
    const char *command = receiver->has_migrate_options ? "migrate" : "receive";
    int status = STATUS_FAILED;
    receiver->request.incoming = target;
    if (machine_launch_admit(config, &receiver->request, "the machine", command, err) ||
        (receiver->request.lease && receiver_provide_files(receiver, config, err))) {
        machine_saving_undo_return(&(struct machine_saving){config, .request = &receiver->request});
        migration_target_refuse(target, err);
    } else {
        status = machine_process_run(config, &receiver->request, err);
    }
    migration_target_free(target);
    return err->code ? STATUS_FAILED : status;
}

int receiver_run(struct receiver *receiver, struct error *err)
{
    struct migration_target *target;
    signal(SIGPIPE, SIG_IGN);
    if (migration_target_accept(&target, receiver->listen_fd, &receiver->params, err) < 0)
        return STATUS_FAILED;
    if (receiver->params.stop_fd)
        close(receiver->params.stop_fd);
    return receiver_become(receiver, target, err);
}

int receiver_take(struct receiver *receiver, const struct channel *control,
                  const struct migrate_hello *hello, struct error *err)
{
    struct migration_target_params *params = &receiver->params;
    struct migration_target *target;
    setsid();
    // The parent still uses its signer process, so start a separate signer for this child.
    if (params->tls)
        tls_credentials_end_signing(params->tls);
    if ((params->tls && receiver_start_key(receiver, err) < 0) ||
        migration_target_take(&target, control, hello, params, err) < 0)
        return STATUS_FAILED;
    return receiver_become(receiver, target, err);
}
