// MAC addresses of new machines.
//
// An address depends on the machine's name, so that a machine that is made again has the same
// address, and gets the same one by DHCP. Two hosts often have machines of one name. So it also
// depends on a random number of the data directory, and on the host's /etc/machine-id, because the
// directory may be in an image from which hosts are made. The configuration keeps the address.
// If a configuration has none, the address is derived from the name alone.
//
// A machine that migrates takes its addresses along. So the number's file also gets a line with the
// name of each machine that leaves, and an address depends on how many lines have its name.
#include "vmm/config/machine_macs.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/files/bounded_read.h"
#include "base/files/data_dir.h"
#include "base/files/replace_file.h"
#include "base/ids.h"
#include "base/text/hex.h"
#include "devices/net/net_mac.h"
#include "vmm/config/machine_config.h"

enum { SEED_DIGITS = 32 };
#define SEED_FILE "mac-seed"

// Reads the number of the data directory, or makes it. Without a directory, each machine gets
// another number.
static void read_seed(char seed[SEED_DIGITS + 1])
{
    char directory[PATH_MAX], path[PATH_MAX + 16];
    uint8_t bytes[SEED_DIGITS / 2] = {0};
    bool has_directory = data_dir_path("", directory, NULL) == 0 && data_dir_create(directory) == 0;
    snprintf(path, sizeof(path), "%s/" SEED_FILE, directory);
    if (has_directory)
        bounded_read_line(path, seed, SEED_DIGITS + 1);
    if (has_directory && strlen(seed) == SEED_DIGITS)
        return;
    random_bytes(bytes, sizeof(bytes));
    hex_format(bytes, sizeof(bytes), seed);
    if (has_directory)
        replace_file_in(directory, SEED_FILE, seed, 0600);
}

static unsigned machine_macs_count_migrations(const char *name)
{
    char path[PATH_MAX], line[SEED_DIGITS + NAME_LIMIT + 2];
    unsigned count = 0;
    FILE *file = data_dir_path(SEED_FILE, path, NULL) == 0 ? fopen(path, "re") : NULL;
    if (!file)
        return 0;
    while (fgets(line, sizeof(line), file)) {
        line[strcspn(line, "\n")] = 0;
        count += strcmp(line, name) == 0;
    }
    fclose(file);
    return count;
}

int machine_macs_retire(const char *name)
{
    char path[PATH_MAX];
    if (data_dir_path(SEED_FILE, path, NULL) != 0 || access(path, F_OK) != 0)
        return 0; // the next machine makes a new number
    FILE *file = fopen(path, "ae");
    if (!file)
        return -errno;
    int r = 0;
    if (fprintf(file, "\n%s", name) < 0 || fflush(file) != 0 || fsync(fileno(file)) != 0)
        r = -errno;
    fclose(file);
    return r;
}

void machine_config_choose_macs(struct machine_config *config)
{
    static const uint8_t none[6];
    char seed[SEED_DIGITS + 1] = "", host[64], text[sizeof(seed) + sizeof(host) + NAME_LIMIT + 16];
    for (unsigned i = 0; i < config->net_count; i++) {
        struct net_config *net = &config->nets[i];
        if (net->kind == NET_NONE || memcmp(net->mac, none, sizeof(none)) != 0)
            continue;
        if (!seed[0]) {
            read_seed(seed);
            bounded_read_line("/etc/machine-id", host, sizeof(host));
            const unsigned migrations = machine_macs_count_migrations(config->name);
            int length = snprintf(text, sizeof(text), "%s %s %s", seed, host, config->name);
            if (migrations)
                snprintf(text + length, sizeof(text) - (size_t)length, " %u", migrations);
        }
        net_mac_derive(text, net->number, net->mac);
    }
}

int machine_config_add_macs(struct machine_config *config, struct error *err)
{
    static const uint8_t none[6];
    for (unsigned i = 0; i < config->net_count; i++) {
        struct net_config *net = &config->nets[i];
        struct uuid id;
        char text[UUID_TEXT_SIZE];
        if (net->kind == NET_NONE || memcmp(net->mac, none, sizeof(none)) != 0)
            continue;
        if (uuid_generate_random(&id) != 0)
            return error_set(err, EIO, "cannot generate a random MAC address");
        net_mac_derive(uuid_format(&id, text), 0, net->mac);
    }
    return 0;
}

void machine_config_forget_addresses(struct net_config *net)
{
    memset(net->mac, 0, sizeof(net->mac));
    net->rules.address = 0;
}

void machine_config_rename(struct machine_config *config, const char *name)
{
    if (strcmp(config->name, name) == 0)
        return;
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].kind != NET_NONE)
            machine_config_net_mac(config, i, config->nets[i].mac);
    snprintf(config->name, sizeof(config->name), "%s", name);
}
