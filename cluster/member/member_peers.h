// Connections between members. Each member connects to every other one. It only sends on the
// connections that it has opened, and only receives on those that it has accepted. The hello names
// the cluster and both ids, so that a member of another cluster, or a host that has joined again
// after it lost its disk, isn't mistaken for a known member.
#pragma once

#include "cluster/member/member_internal.h"

struct peer;

bool member_peers_create(struct member *member);
void member_peers_close(struct member *member);
void member_peer_accept(uv_stream_t *listener, int status);
void member_peer_send(struct member *member, const struct raft_message *message);
// Tries to find a member at an address that no applied record has yet. Does nothing unless Raft's
// configuration names that member.
void member_peers_expect(struct member *member, uint64_t id, const char *address);
// Tries to find members at the addresses in the options.
void member_peers_try_given(struct member *member);
void member_peers_tick(struct member *member);
// Updates the list of peers from the store. Call it when a record of a member has changed.
void member_peers_refresh(struct member *member);
// Ends connections whose certificates are no longer valid, and those of removed members.
void member_peers_check_access(struct member *member);
// On the leader: sends the hash of the applied entries, so that peers can detect a different state.
void member_peers_send_hash(struct member *member);

// Returns NULL if the peer isn't known.
struct peer *member_peer_find(struct member *member, uint64_t id);
// Whether another member listens on the host of this address, "HOST:PORT".
bool member_peers_have_host(const struct member *member, const char *address);
// Whether the peer sent something within the longest election timeout. Only useful on the leader,
// because other members don't hear from each other.
bool member_peer_is_heard(const struct member *member, uint64_t id);
// Returns a new string if this member can't connect to one that is up, or NULL.
json_t *member_peer_describe_failure(struct member *member, const struct member_record *record);
// Whether the peer sent something within this many ticks.
bool member_peer_was_heard_within(const struct member *member, uint64_t id, uint64_t ticks);
// Whether the peer has recently reported that its disk is full.
bool member_peer_disk_is_full(struct member *member, uint64_t id);
// Returns the newest command version that all members understand, or 0 if it isn't known for all of
// them.
uint32_t member_peers_understand(struct member *member);
// Sets `peer` and `client` to the addresses that the member `id` itself has reported. They may be
// newer than its record. Returns false if it hasn't reported any.
bool member_peer_addresses(struct member *member, uint64_t id, const char **peer,
                           const char **client);
// Returns the index of the entry that last changed an address in a member's record.
uint64_t member_peers_addresses_index(const struct member *member);

// ---- abilities, and the exchange of certificates and of the CA's key ----

enum {
    PEER_HOLDS_CA = 2,
    // Flags that every member sends, because the previous release checks them. 1: the sender
    // accepts the frames for certificates. 4: as the leader, the sender removes only members
    // without a vote. 8: the sender accepts PROTOCOL_DISK_FULL and PROTOCOL_PASSED_ON.
    PEER_REQUIRED = 1 | 4 | 8,
};
// Returns which of these flags the peer has reported.
uint8_t member_peer_abilities(const struct peer *peer);
void member_peer_set_holds_ca(struct peer *peer, bool holds);
// Rate limit: whether a frame of this type (PROTOCOL_CA_KEY or PROTOCOL_CERTIFICATE) may be sent to
// the peer now. If so, the next one is allowed `ticks` later.
bool member_peer_may_get(struct peer *peer, uint16_t type, uint64_t ticks);
// Sends a frame that contains a text, if the peer is connected.
void member_peer_send_text(struct peer *peer, uint16_t type, const char *text);
// Sends a frame, if the peer is known and connected, and has these abilities. Returns whether it
// has.
bool member_peer_send_frame(struct peer *peer, uint8_t abilities, uint16_t type, const void *bytes,
                            size_t length);
// Sends a frame to all connected peers with these abilities.
void member_peers_send_frame(struct member *member, uint8_t abilities, uint16_t type,
                             const void *bytes, size_t length);
// Returns a connected peer that has the CA's key, or NULL.
struct peer *member_peer_with_ca(struct member *member);
