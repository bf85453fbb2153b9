#include <stdio.h>
#include <string.h>

#include "host/images/catalogue.h"
#include "host/images/image_store.h"
#include "host/machines/saved_machine.h"
#include "host/networks/network.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/text/complete.h"
#include "programs/ferry/text/output.h"
#include "vmm/runtime_dir.h"

static const char *joined = "";
static int joined_length;

void complete_join(const char *word, int length)
{
    joined = word;
    joined_length = length;
}

void complete_offer(const char *word, const char *value, const char *explanation)
{
    // Filter the value: the shell inserts it into the command line, and it may come from an
    // untrusted host.
    if (strncmp(value, word, strlen(word)) != 0 || strpbrk(value, " \t\n\"$&'()*;<>?[\\]`{|}~!#"))
        return;
    printf("%.*s%s", joined_length, joined, value);
    if (explanation)
        printf("\t%.*s", (int)strcspn(explanation, "\n"), explanation);
    putchar('\n');
}

// ---- machines of this host ----

static int offer_machine(const char *name, bool alive, void *opaque)
{
    complete_offer(opaque, name, alive ? "running" : "ended");
    return 0;
}

struct saved_names {
    const struct runtime_dir *dir;
    const char *word;
};

static int offer_saved(const char *name, void *opaque)
{
    const struct saved_names *saved = opaque;
    if (runtime_dir_is_alive(saved->dir, name) == -ENOENT)
        complete_offer(saved->word, name, "ended");
    return 0;
}

void complete_machines(const char *word)
{
    struct runtime_dir dir;
    struct error err;
    if (runtime_dir_open(&dir, NULL, &err))
        return;
    runtime_dir_list(&dir, offer_machine, (void *)(uintptr_t)word, &err);
    saved_machine_list(NULL, offer_saved, &(struct saved_names){&dir, word}, &err);
    runtime_dir_close(&dir);
}

static int offer_network(const char *name, void *opaque)
{
    complete_offer(opaque, name, NULL);
    return 0;
}

void complete_networks(const char *word)
{
    struct error err;
    network_list(offer_network, (void *)(uintptr_t)word, &err);
}

// ---- the cluster ----

static void offer_list(const char *word, const char *method, json_t *params, const char *list)
{
    struct common_options here = {0};
    struct error err = {0};
    char name[DAEMON_NAME_SIZE];
    json_t *result = NULL, *one;
    size_t i;
    if (daemon_call(&here, method, params, &result, &err))
        return;
    json_array_foreach (json_object_get(result, list), i, one)
        complete_offer(word, daemon_name_of(result, one, name), output_text_of(one, "state"));
    json_decref(result);
}

void complete_cluster_machines(const char *word)
{
    offer_list(word, "vm.list", json_pack("{s:i}", "limit", 1000), "machines");
}

void complete_hosts(const char *word)
{
    offer_list(word, "cluster.hosts", NULL, "hosts");
}

// ---- images ----

struct image_offer {
    const struct image_store *store;
    const char *word;
};

static int offer_image(const struct image *image, void *opaque)
{
    const struct image_offer *offer = opaque;
    char **names = image_store_list_names(offer->store, image->digest);
    for (char **name = names; name && *name; name++)
        complete_offer(offer->word, *name, "on this host");
    free(names);
    return 0;
}

void complete_images(const char *word, bool all)
{
    struct image_store store;
    auto_catalogue struct catalogue catalogue = {0};
    struct error err;
    const char *name;
    json_t *entry;
    if (image_store_open(&store, NULL, &err) == 0) {
        image_store_list(&store, offer_image, &(struct image_offer){&store, word}, &err);
        image_store_close(&store);
    }
    if (!all || catalogue_load(&catalogue, &err))
        return;
    json_object_foreach (catalogue.images, name, entry)
        complete_offer(word, name, output_text_of(entry, "title"));
}
