// Shared by the files that process a machine's configuration: checks (machine_config.c), command
// line options (machine_config_options.c) and JSON (machine_config_json.c).
#pragma once

#include <limits.h>

#include "vmm/config/machine_spec.h"

enum { NUMBER_LIMIT = 100, SLOT_LIMIT = 32 };

extern const uint32_t config_sector_sizes[]; // allowed sizes, ended by 0

// Returns the index of a name in a list that ends with NULL, or -1 if the list does not contain it.
int config_find_name(const char *const *names, const char *text, size_t length);
void config_free_disk(struct disk_config *disk);
// Parses an ID such as "disk0", with `kind` "disk". Returns its number, or -1.
int config_parse_id(const char *kind, const char *text);
// Checks firmware, boot order and SMBIOS strings.
int config_check_firmware(const struct machine_config *config, struct error *err);
void config_clear_shares(struct machine_config *config);
int config_check_shares(const struct machine_config *config, struct error *err);
int config_read_shares(struct machine_config *config, const json_t *value, struct error *err);
json_t *config_write_shares(const struct machine_config *config);
// Copies the text up to the next comma, and moves *at there. A doubled comma stands for one that
// belongs to the text. Returns NULL if memory is exhausted.
char *config_take_text(const char **at);
// Parses a link state, "up" or "down". Returns 0, or -EINVAL with a message.
int config_parse_link(const char *text, bool *is_down, struct error *err);
// Applies one option that follows a disk's path. Returns false if it's unknown or invalid.
bool config_set_disk_option(struct disk_config *disk, const char *option);
// Applies a NIC's comma-separated options, splitting `text` in place. Returns 0 or -errno with a
// message.
int config_set_net_options(struct net_config *net, char *text, struct error *err);
// Returns -ENOENT with a message that lists the devices that `config` does have.
int config_refuse_device_id(const struct machine_config *config, const char *id, struct error *err);
void config_clear_disks(struct machine_config *config);
void config_clear_nets(struct machine_config *config);
void config_free_net(struct net_config *net);
// Both take ownership of the disk or network and its strings, also on failure. They replace the
// number DEVICE_NUMBER_ANY by the lowest free one.
int config_add_disk(struct machine_config *config, struct disk_config *disk, struct error *err);
int config_add_net(struct machine_config *config, struct net_config *net, struct error *err);
// Appends a port forward; `protocol` is "tcp" or "udp".
int config_add_forward(struct net_config *net, const char *protocol, const char *spec,
                       struct error *err);
// Appends what the guest may reach (base/net/net_reach.h).
int config_add_allow(struct net_config *net, const char *entry, struct error *err);

// Returns `value`, or frees it and returns NULL if `failures` isn't 0. A configuration that is
// missing a member would have another meaning.
json_t *config_whole_or_null(json_t *value, int failures);

// machine_slots.c: the key "slot" of a device, and the member "slots".
int config_read_slot(unsigned *slot, const json_t *value, struct error *err);
int config_read_builtin_slots(struct machine_config *config, const json_t *value,
                              struct error *err);
json_t *config_write_builtin_slots(const struct machine_config *config);

// machine_config_qcow2.c: read the keys "format" and "backing" of a disk.
int config_read_disk_format(struct disk_config *disk, const json_t *value, struct error *err);
int config_read_backing(struct disk_config *disk, const json_t *value, struct error *err);

// machine_config_devices.c: the members "disks" and "nets".
typedef int config_element_reader(struct machine_config *config, json_t *value, struct error *err);
// Calls reader() for each element of an array, and prefixes an error with the element's index.
int config_read_list(struct machine_config *config, const json_t *list,
                     config_element_reader *reader, struct error *err);
int config_read_disks(struct machine_config *config, const json_t *value, struct error *err);
json_t *config_write_disks(const struct machine_config *config);
int config_read_nets(struct machine_config *config, const json_t *value, struct error *err);
json_t *config_write_nets(const struct machine_config *config);
// Whether a tenant may choose these NICs. They are claims, which the cluster then checks.
bool config_nets_are_plain(const json_t *nets);

// machine_config_json.c. Each returns 0, or -errno with a message.
int config_wrong_type(struct error *err, const char *wanted);
int config_unknown_key(struct error *err, const char *key);
int config_read_text(char **member, bool nullable, const json_t *value, struct error *err);
int config_read_size(uint64_t *size, const json_t *value, struct error *err);
// The parser behind the gate. Only a configuration that is thrown away may get foreign members.
int config_read_members(struct machine_config *config, const json_t *object, struct error *err);
// Like config_members_pick(), by keys, whose list ends with NULL.
json_t *config_pick_keys(const json_t *object, const char *const *keys);
// Returns the member with this key, or 0.
config_members config_member_of(const char *key);
int config_read_member(struct machine_config *config, const char *key, const json_t *value,
                       struct error *err);
// Returns a new object, or NULL. Members that are left out for older versions are null
// `with_nulls`.
json_t *config_write_members(const struct machine_config *config, config_members members,
                             bool with_nulls);

// Replaces each character that a shell or a terminal would interpret by a question mark.
void config_mask_special_characters(char *text);
