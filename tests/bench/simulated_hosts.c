// Many hosts without machines, in one process. Each renews its lease, follows the records and polls
// the leader as ferryd does on a client host, with the same code and connections of its own.
//
//   simulated_hosts HOSTS ADDRESSES ID [CERTIFICATE KEY CA]
//
// ID is that of a client host that has joined. All of them poll in its name. Prints when all have
// their leases, and then runs until it is killed.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "cluster/agent/host_lease.h"

struct simulated_host {
    char name[32], data[64], identity[UUID_TEXT_SIZE];
    struct host_lease lease;
    pthread_t follower;
};

static struct record_client records = {.timeout_ns = 5 * NSEC_PER_SEC, .without_renewals = true};
static uint64_t client_host;

static void simulated_poll(struct store_client *client)
{
    struct byte_writer body;
    struct byte_reader answer;
    struct error err;
    byte_writer_init(&body);
    byte_writer_u64(&body, client_host);
    byte_writer_u32(&body, 0);
    store_client_send(client, REQUEST_ACCESS, &body, &answer, &err);
}

// Reads everything once, and then only changes.
static void *simulated_follow(void *opaque)
{
    struct record_client own = records;
    struct record_view view;
    struct store_client *watch = NULL;
    struct byte_reader payload;
    struct error err;
    uint16_t type;
    for (;;) {
        record_view_init(&view);
        int r = record_client_read(&own, &view, &err);
        if (!r)
            r = record_client_watch(&own, view.revision + 1, &watch, &err);
        record_view_free(&view);
        for (uint64_t polled = 0; !r;) {
            uint64_t now = clock_monotonic_ns();
            if (now - polled >= NSEC_PER_SEC) {
                polled = now;
                simulated_poll(own.client);
            }
            r = store_client_next(watch, NSEC_PER_SEC / 2, &type, &payload, &err);
            r = r == -ETIMEDOUT ? 0 : r;
        }
        store_client_destroy(watch);
        watch = NULL;
        usleep(200000);
    }
    return NULL;
}

static void simulated_start(struct simulated_host *host, unsigned number, const char *directory,
                            const struct settings_record *settings)
{
    struct error err;
    struct uuid uuid;
    struct change change;
    uint64_t revision;
    struct record_client own = records;
    uuid_generate_random(&uuid);
    uuid_format(&uuid, host->identity);
    snprintf(host->name, sizeof(host->name), "simulated%u", number);
    snprintf(host->data, sizeof(host->data), "%s/%u", directory, number);
    mkdir(host->data, 0700);
    host->lease = (struct host_lease){.host = host->name,
                                      .identity = host->identity,
                                      .boot_id = host->identity,
                                      .data = host->data,
                                      .address = "192.0.2.1:7001",
                                      .records = records,
                                      .settings = *settings};
    change_clear(&change);
    struct host_record *record = &change_put(&change, RECORD_HOST, host->name)->host;
    *record = (struct host_record){.client = true, .cpus = 4, .memory = 1 << 30};
    if (record_client_commit(&own, &change, &revision, &err) != CHANGE_COMMITTED ||
        host_lease_start(&host->lease, &err) ||
        pthread_create(&host->follower, NULL, simulated_follow, NULL))
        fprintf(stderr, "%s: %s\n", host->name, err.message);
    record_client_close(&own);
}

static unsigned simulated_count_alive(struct simulated_host *hosts, unsigned count)
{
    unsigned alive = 0;
    for (unsigned i = 0; i < count; i++) {
        char trouble[RECORD_TEXT_SIZE];
        struct agent_self self;
        host_lease_self(&hosts[i].lease, &self, trouble);
        alive += self.incarnation && !self.over && clock_boottime_ns() < self.deadline;
    }
    return alive;
}

int main(int argc, char **argv)
{
    char directory[] = "/tmp/ferry-simulated-XXXXXX";
    struct record settings;
    struct error err;
    if ((argc != 4 && argc != 7) || !mkdtemp(directory)) {
        fprintf(stderr, "usage: simulated_hosts HOSTS ADDRESSES ID [CERTIFICATE KEY CA]\n");
        return 2;
    }
    unsigned count = (unsigned)strtoul(argv[1], NULL, 10);
    records.local = argv[2];
    client_host = strtoull(argv[3], NULL, 16);
    records.certificate = argc > 4 ? argv[4] : NULL;
    records.key = argc > 4 ? argv[5] : NULL;
    records.ca = argc > 4 ? argv[6] : NULL;
    struct record_client own = records;
    struct simulated_host *hosts = calloc(count, sizeof(*hosts));
    if (!hosts || record_client_get(&own, RECORD_SETTINGS, "", &settings, &err)) {
        fprintf(stderr, "simulated_hosts: %s\n", hosts ? err.message : "out of memory");
        return 1;
    }
    uint64_t began = clock_monotonic_ns();
    for (unsigned i = 0; i < count; i++)
        simulated_start(&hosts[i], i, directory, &settings.value.settings);
    unsigned alive = 0;
    while ((alive = simulated_count_alive(hosts, count)) < count) {
        fprintf(stderr, "%u of %u hosts have a lease after %lu s\n", alive, count,
                (clock_monotonic_ns() - began) / NSEC_PER_SEC);
        sleep(2);
    }
    printf("%u hosts have a lease after %lu s\n", count,
           (clock_monotonic_ns() - began) / NSEC_PER_SEC);
    fflush(stdout);
    for (;;) {
        sleep(5);
        alive = simulated_count_alive(hosts, count);
        if (alive < count)
            fprintf(stderr, "%u of %u hosts have a lease\n", alive, count);
    }
}
