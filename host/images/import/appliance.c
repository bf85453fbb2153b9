#include "host/images/import/appliance.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#include "base/cleanup.h"
#include "base/process/memory_limit.h"
#include "base/sandbox/helper_process.h"
#include "host/images/import/appliance_rules.h"

enum { CPU_SECONDS = 60 };

const char *const appliance_file_names[] = {"kernel", "initrd", "uefi-variables"};

static int appliance_parse_xml(const char *text, size_t length, struct appliance *a,
                               struct error *err)
{
    struct xml_node *root;
    int r = xml_tree_parse(text, length, &root, err);
    if (!r && xml_is_at(root, "Envelope"))
        r = ovf_read(a, root, err);
    else if (!r && xml_is_at(root, "domain"))
        r = libvirt_domain_read(a, root, err);
    else if (!r)
        r = error_set(err, EINVAL, "unsupported XML file: expected OVF or a libvirt domain");
    xml_tree_free(root);
    return r;
}

int appliance_parse(const char *text, size_t length, struct appliance *a, struct error *err)
{
    memset(a, 0, sizeof(*a));
    size_t begin = 0;
    while (begin < length && isspace((unsigned char)text[begin]))
        begin++;
    int r = begin < length && text[begin] == '{'
                ? vagrant_box_read(a, text, length, err)
                : appliance_parse_xml(text + begin, length - begin, a, err);
    for (unsigned i = 0; i < a->disk_count; i++) {
        const uint64_t order = a->disks[i].boot_order, best = a->disks[a->boot_disk].boot_order;
        if (order && (!best || order < best))
            a->boot_disk = i;
    }
    return r;
}

// ---- the confined process ----

// Shared with the helper.
struct appliance_task {
    struct appliance appliance;
    size_t length;
    char text[];
};

static int appliance_prepare(void *arguments, struct error *err)
{
    memory_limit_own(MEMORY_LIMIT_USUAL);
    setrlimit(RLIMIT_CPU, &(struct rlimit){CPU_SECONDS, CPU_SECONDS});
    int r = xml_tree_load_library(err);
    return r ? r : helper_enter_sandbox(NULL, err);
}

static int appliance_run(void *arguments, struct error *err)
{
    struct appliance_task *task = arguments;
    return appliance_parse(task->text, task->length, &task->appliance, err);
}

HELPER_KIND(appliance_helper, .name = "ferry-ovf", .prepare = appliance_prepare,
            .run = appliance_run);

// Validates the helper's result, because a malicious description may have compromised the helper.
static int appliance_check_result(struct appliance *a, struct error *err)
{
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        a->disks[i].path[APPLIANCE_PATH_SIZE - 1] = 0;
    for (unsigned i = 0; i < APPLIANCE_FILES; i++)
        a->files[i][APPLIANCE_PATH_SIZE - 1] = 0;
    a->append[sizeof(a->append) - 1] = a->settings[sizeof(a->settings) - 1] = 0;
    a->dropped[APPLIANCE_LIST_SIZE - 1] = a->reported[APPLIANCE_LIST_SIZE - 1] = 0;
    return a->disk_count > MACHINE_DISKS_LIMIT || a->nic_count > MACHINE_NETS_LIMIT ||
                   (a->boot_disk && a->boot_disk >= a->disk_count)
               ? error_set(err, EPROTO, "the descriptor parser returned an invalid result")
               : 0;
}

int appliance_read(const char *text, size_t length, struct appliance *appliance, struct error *err)
{
    auto_free struct appliance_task *task = calloc(1, sizeof(*task) + length);
    if (!task)
        return error_set(err, ENOMEM, "out of memory");
    memcpy(task->text, text, length);
    task->length = length;
    const struct helper_request request = {
        .kind = &appliance_helper, .arguments = task, .size = sizeof(*task) + length};
    struct helper_child child;
    int r = helper_child_start(&request, &child, err);
    if (r)
        return r;
    r = helper_child_wait(&child, err);
    *appliance = ((const struct appliance_task *)child.shared)->appliance;
    helper_child_close(&child);
    return r ? r : appliance_check_result(appliance, err);
}
