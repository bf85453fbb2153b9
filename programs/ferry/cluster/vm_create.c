// ferry vm create: makes a machine's configuration and its placement constraints from options and a
// file
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/json_file.h"
#include "base/files/named_file.h"
#include "cluster/worker/cluster_machine.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_options.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/cluster/placement_options.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/options/config_options.h"
#include "programs/ferry/text/image_progress.h"
#include "programs/ferry/text/other_names.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/machine_spec.h"
#include "vmm/cpu/cpu_model.h"

// Machines from an image may have to wait for its download.
#define IMAGE_TIMEOUT (15 * 60 * NSEC_PER_SEC)

struct create_options {
    struct vm_options vm;
    struct cluster_machine machine;
    const char *file, *restart, *request, *tenant;
    struct placement_options placement;
    bool stopped, no_ha, dry_run;
};

// ---- the file ----

// Applies a file as for `ferry run --config`, which can also have "placement" and "ha".
static int apply_object(struct create_options *o, json_t *object, struct error *err)
{
    json_t *placement = json_object_get(object, "placement"), *ha = json_object_get(object, "ha");
    if (placement && !json_is_object(placement))
        return error_set(err, EINVAL, "%s: \"placement\" must be an object", o->file);
    if (ha && !json_is_boolean(ha))
        return error_set(err, EINVAL, "%s: \"ha\" must be true or false", o->file);
    json_object_update(o->placement.constraints, placement);
    o->no_ha = json_is_false(ha);
    json_object_del(object, "placement");
    json_object_del(object, "ha");
    return cluster_machine_read(&o->machine, object, err) ? error_prefix(err, "%s", o->file) : 0;
}

// Replaces the output of `ferry inspect` for a cluster machine with the settings that it contains.
static void vm_create_unwrap_inspected(json_t **object)
{
    json_t *config = json_object_get(*object, "description");
    if (!json_is_object(config))
        return;
    json_object_set(config, "placement", json_object_get(*object, "placement"));
    json_object_set(config, "ha", json_object_get(*object, "ha"));
    json_incref(config);
    json_decref(*object);
    *object = config;
}

// With `disks` or `nets`, the file's disks or networks are ignored, because options replace them.
static int vm_create_read_file(struct create_options *o, bool disks, bool nets, struct error *err)
{
    json_error_t why;
    auto_close int fd = host_path_check_config(o->file, NULL, o->vm.common.runtime_dir, err)
                            ?: named_file_open(o->file, err);
    if (fd < 0)
        return fd;
    json_auto_t *object = json_file_read(fd, JSON_REJECT_DUPLICATES, &why);
    if (!object && why.line < 1)
        return error_set(err, EINVAL, "%s", why.text);
    if (!object)
        return error_set(err, EINVAL, "%s, line %d: %s", o->file, why.line, why.text);
    struct machine_config *config = &o->machine.config;
    vm_create_unwrap_inspected(&object);
    int r = apply_object(o, object, err);
    // A configuration with a UUID was printed for another machine, which keeps its addresses.
    for (unsigned i = 0; config_members_in(object) & CONFIG_UUID && i < config->net_count; i++)
        machine_config_forget_addresses(&config->nets[i]);
    return r ? r
             : machine_config_reset(config, (disks ? CONFIG_DISKS : 0) | (nets ? CONFIG_NETS : 0),
                                    err);
}

// ---- everything together ----

static int vm_create_check_name(const char *name, struct error *err)
{
    const char *slash = strchr(name, '/');
    if (slash)
        return error_set(err, EINVAL,
                         "invalid name '%s'. To create a machine for a tenant, name it '%s' and "
                         "pass --tenant %.*s",
                         name, slash + 1, (int)(slash - name), name);
    return name_is_free(name)
               ? 0
               : error_set(err, EINVAL, "invalid machine name '%s': expected " NAME_RULE, name);
}

// Adds the keys of the user who runs ferry.
static void add_own_keys(struct login_options *login)
{
    login_keys_add_own(&login->keys);
    if (!login->keys.count && !login->user_data)
        fprintf(stderr, "note: no SSH key found (~/.ssh/*.pub), so you can only log in with `ferry "
                        "vm console`. To specify a key, use --ssh-key FILE\n");
}

static int request_image(struct cluster_machine *machine, json_t *params, struct error *err)
{
    struct login_options *login = &machine->options.login;
    auto_free char *data = NULL;
    size_t length = 0;
    int r = login_check(login, NULL, err);
    if (!r && login->user_data)
        r = login_read_user_data(login->user_data, &data, &length, err);
    if (r)
        return r;
    json_t *keys = json_array();
    for (unsigned i = 0; i < login->keys.count; i++)
        json_array_append_new(keys, json_string(login->keys.lines[i]));
    json_object_update_new(params, json_pack("{s:s, s:s, s:o, s:s*}", "image", machine->image,
                                             "user", login_find_user(login), "ssh_keys", keys,
                                             "pool", machine->pool));
    if (machine->options.disk_size)
        json_object_set_new(params, "disk_size",
                            json_integer((json_int_t)machine->options.disk_size));
    if (data && json_object_set_new(params, "user_data", json_stringn(data, length)))
        r = error_set(err, EINVAL, "user data '%s' isn't valid UTF-8", login->user_data);
    return r;
}

// Adds to the request what ferryd needs to describe a tenant's machine: the image, and all that
// differs from other new machines.
static int request_config(struct create_options *o, json_t *params, struct error *err)
{
    struct machine_config *config = &o->machine.config;
    struct cluster_machine usual;
    if (!o->machine.image)
        return error_set(err, EINVAL, "--image is required for tenant machines");
    if (o->machine.options.disk_cache)
        return error_set(err, EINVAL, "only operators can set --disk-cache");
    int r = new_machine_publish(&o->machine.options, config, err);
    if (!r)
        r = request_image(&o->machine, params, err);
    if (!r && o->machine.options.nested)
        r = cpu_model_set_nested(&config->cpu_model, true, err);
    if (!r && cluster_machine_init(&usual))
        r = error_set(err, ENOMEM, "out of memory");
    if (r)
        return r;
    new_machine_set_agent(&o->machine.options, config);
    const config_members members =
        machine_config_differences(config, &usual.config) | CONFIG_GUEST_AGENT;
    json_object_set_new(params, "description", machine_config_choices_to_json(config, members));
    cluster_machine_free(&usual);
    return 0;
}

// ---- create ----

static int vm_create_main(const struct subcommand *command, int argc, char **argv);
static const struct option_spec create_options[] = {
    TEXT_OPTION(
        "file", "FILE", struct create_options, file,
        "Configuration file, as for `ferry run --config`, plus \"placement\" and \"ha\" keys",
        .letter = 'f'),
    TEXT_OPTION("image", "IMAGE", struct create_options, machine.image,
                "Create the machine's disk from an image such as debian:12, which hosts download "
                "on demand"),
    TEXT_OPTION("pool", "POOL", struct create_options, machine.pool,
                "Pool for the image's disk (default: the only shared or local pool)"),
    OPTIONS_MACHINE(struct create_options, machine.config),
    OPTIONS_NEW_MACHINE(struct create_options, machine.config, machine.options),
    OPTIONS_PLACEMENT(struct create_options, placement),
    TEXT_OPTION("restart", "always|on-failure|never", struct create_options, restart,
                "Restart policy for when the machine stops on its own (default: on-failure)"),
    FLAG_OPTION(
        "no-ha", struct create_options, no_ha,
        "Keep the machine running if its host is unreachable, and fail over only after `ferry vm "
        "declare-dead`"),
    TEXT_OPTION("request", "ID", struct create_options, request,
                "Idempotency key; retrying with the same ID won't create a second machine"),
    TEXT_OPTION("tenant", "TENANT", struct create_options, tenant,
                "Tenant that owns the machine; others refer to it as TENANT/NAME"),
    FLAG_OPTION("stopped", struct create_options, stopped, "Don't start the machine"),
    OPTION_USE_SPARE(struct create_options, vm.use_spare_capacity),
    FLAG_OPTION("dry-run", struct create_options, dry_run,
                "Print the request as JSON without sending it", .excludes = "wait"),
    OPTIONS_MACHINE_SPECIAL(struct create_options, machine.config),
    OPTION_ON_PANIC(struct create_options, machine.config),
    FLAG_OPTION("wait", struct vm_options, wait, "Wait until the machine is running",
                .letter = 'w'),
    TIMEOUT_OPTION("timeout", "TIME", struct vm_options, timeout, "Time to wait (default: 60s)",
                   .implies = "wait", .scope = OPTION_IN_CLUSTER),
    OPTIONS_COMMON,
    {0},
};
// Features of `ferry run` that a cluster doesn't support.
#define NO_SHARES                                                                                  \
    "clusters don't support shared folders because a folder is tied to one host. Mount a network " \
    "file system such as NFS in the guest instead"
static const struct option_hint hints[] = {
    {"--share", NO_SHARES},
    {"--volume", NO_SHARES},
    {"-v", NO_SHARES},
    {"-d", "omit it, because cluster machines always run in the background"},
    {"--detach", "omit it, because cluster machines always run in the background"},
    {"--name", "pass the name as an argument, as in `ferry vm create NAME`"},
    {0},
};

const struct subcommand vm_create = {
    .name = "vm create",
    .arguments = "NAME",
    .summary = "Create a machine and start it on a cluster host",
    .details =
        "Specify files as POOL:FILE or by absolute path, and the machine will start on a host that "
        "has them. Command-line options override the settings in --file and replace its disks and "
        "networks. For image-based machines, --wait allows up to 15 minutes." DEVICE_SYNTAX_HELP,
    .examples = "# Create a machine and wait for it to start\n"
                "ferry vm create web --image debian --memory 2G --wait\n"
                "# Choose the host and a pool listed by `ferry cluster storage`\n"
                "ferry vm create db --image debian --pool data --host host2\n",
    .options = create_options,
    .hints = hints,
    .more_hints = other_machine_options,
    .run = vm_create_main,
};

// Describes the machine. A machine from an image also needs the cluster's pools.
static json_t *vm_create_describe(struct create_options *o, const char *name, struct error *err)
{
    struct cluster_machine *machine = &o->machine;
    struct image_progress_display display;
    json_auto_t *hosts = NULL, *copies = NULL;
    // Without an answer, the creation fails later, unless the pool must be chosen now.
    if (machine->image && daemon_call(&o->vm.common, "cluster.hosts", NULL, &hosts, err) &&
        !machine->pool)
        return NULL;
    // Without an answer, only the catalog and the images of this host are known.
    if (machine->image && !o->dry_run)
        daemon_call(&o->vm.common, "image.copies", NULL, &copies, err);
    *err = (struct error){0};
    machine->images = json_object_get(copies, "images");
    machine->hosts = json_object_get(hosts, "hosts");
    machine->transfer = (struct image_pull_options){
        .progress = image_progress_show, .note = image_progress_note, .opaque = &display};
    image_progress_begin(&display);
    json_t *config_json = cluster_machine_describe(machine, name, err);
    image_progress_end(&display);
    return config_json;
}

static int vm_create_machine(struct create_options *o, const char *name, struct error *err)
{
    json_auto_t *params = json_pack("{s:s}", "name", name);
    json_t *result = NULL;
    int r = vm_create_check_name(name, err);
    if (!r && o->machine.image)
        add_own_keys(&o->machine.options.login);
    if (!r && cluster_access_is_tenant(&o->vm.common))
        r = request_config(o, params, err);
    else if (!r && json_object_set_new(params, "description", vm_create_describe(o, name, err)))
        r = -err->code;
    if (r)
        return r;
    if (o->machine.image && o->machine.options.fixed_size) // otherwise ferryd chooses
        json_object_set_new(json_object_get(params, "description"), "resizable", json_false());
    json_object_set_new(params, "start", json_boolean(!o->stopped));
    if (json_object_size(o->placement.constraints))
        json_object_set(params, "placement", o->placement.constraints);
    if (o->placement.host)
        json_object_set_new(params, "host", json_string(o->placement.host));
    placement_add_replica(&o->placement, params);
    if (o->vm.use_spare_capacity)
        json_object_set_new(params, "use_room", json_true());
    if (o->no_ha)
        json_object_set_new(params, "ha", json_false());
    if (o->restart)
        json_object_set_new(params, "restart", json_string(vm_restart_policy(o->restart)));
    if (o->request)
        json_object_set_new(params, "request", json_string(o->request));
    if (o->tenant)
        json_object_set_new(params, "tenant", json_string(o->tenant));
    if (o->dry_run) {
        output_json(params);
        return 0;
    }
    r = daemon_call(&o->vm.common, "vm.create", json_incref(params), &result, err);
    // The ferryd of 0.4.0 rejects this key, but all of its machines have a fixed size anyway.
    if (r && o->machine.options.fixed_size && strstr(err->message, "resizable") &&
        json_object_del(json_object_get(params, "description"), "resizable") == 0)
        r = daemon_call(&o->vm.common, "vm.create", json_incref(params), &result, err);
    char full[DAEMON_NAME_SIZE];
    snprintf(full, sizeof(full), "%s%s%s", o->tenant ? o->tenant : "", o->tenant ? "/" : "", name);
    if (o->machine.image && !o->vm.timeout)
        o->vm.timeout = IMAGE_TIMEOUT;
    if (!r)
        vm_warn_if_no_host_fits(&o->vm.common, full);
    if (!r && o->vm.wait && !o->stopped)
        r = vm_await_running(&o->vm.common, full, o->vm.timeout, o->machine.image, err);
    if (!r)
        vm_report_protection(&o->vm.common, full,
                             o->vm.common.format == OUTPUT_JSON ? result : NULL);
    if (!r && o->vm.common.format == OUTPUT_JSON)
        output_json_line(result);
    else if (!r)
        printf("%s\n", output_text_of(result, "uuid"));
    json_decref(result);
    return r;
}

static int init_options(struct create_options *o)
{
    *o = (struct create_options){.placement.constraints = json_object()};
    return cluster_machine_init(&o->machine);
}

static void vm_create_free_options(struct create_options *o)
{
    cluster_machine_free(&o->machine);
    json_decref(o->placement.constraints);
}

// Reads the file, and parses the options again: they override the file regardless of their
// position. Returns what options_parse() returns.
static int parse_over_file(struct create_options *o, int argc, char **argv, char ***arguments)
{
    const char *file = o->file;
    bool disks = o->machine.config.disk_count, nets = o->machine.config.net_count;
    struct error err = {0};
    vm_create_free_options(o);
    int r = init_options(o);
    o->file = file;
    r = r ? error_set(&err, ENOMEM, "out of memory") : vm_create_read_file(o, disks, nets, &err);
    return r ? command_fail(&vm_create, &err) : options_parse(&vm_create, argc, argv, o, arguments);
}

static int vm_create_main(const struct subcommand *command, int argc, char **argv)
{
    struct create_options o;
    struct error err = {0};
    char **arguments;
    if (init_options(&o)) {
        error_set(&err, ENOMEM, "out of memory");
        return command_fail(command, &err);
    }
    int status = options_parse(command, argc, argv, &o, &arguments);
    if (status == OPTIONS_GO && o.file)
        status = parse_over_file(&o, argc, argv, &arguments);
    // `err` can also have a message after success, from an attempt that was retried.
    if (status == OPTIONS_GO)
        status =
            vm_create_machine(&o, arguments[0], &err) ? command_fail(command, &err) : STATUS_OK;
    vm_create_free_options(&o);
    return status;
}
