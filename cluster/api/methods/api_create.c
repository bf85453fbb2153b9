// vm.create
#include <stdio.h>
#include <stdlib.h>

#include "cluster/api/methods.h"
#include "cluster/api/methods/api_replicas.h"
#include "cluster/api/record_rules.h"
#include "cluster/records/constraints.h"

// A machine for a host that doesn't exist would wait forever.
static int check_host(struct api_call *call, const char *name)
{
    struct record record;
    if (!name_is_valid(name))
        return api_refuse(call, EINVAL, "invalid host name '%s'", name);
    // A host has this record as soon as it has joined.
    int r = record_client_get(&call->records, RECORD_HOST_STATUS, name, &record, &call->err);
    if (r)
        return r;
    bool exists = record.value.mod != 0;
    record_free(RECORD_HOST_STATUS, &record.value);
    if (exists)
        return 0;
    return api_refuse_host(call, name);
}

// Reads the parameters of vm.create. The caller frees the record's strings, even after an error.
static int api_create_read_request(struct api_call *call, const struct machine_spec *spec,
                                   struct machine_record *machine)
{
    const json_t *placement = json_object_get(call->params, "placement");
    const char *name = api_text(call, "name"), *host = api_text(call, "host");
    const char *restart = api_text(call, "restart");
    if (!(spec->given & CONFIG_CPUS) || !(spec->given & CONFIG_MEMORY))
        return api_refuse(call, EINVAL,
                          "\"description\" requires numeric \"cpus\" and \"memory\" fields");
    *machine = (struct machine_record){
        .restart = CLUSTER_RESTART_ON_FAILURE,
        .desired = json_is_false(json_object_get(call->params, "start")) ? DESIRED_STOPPED
                                                                         : DESIRED_RUNNING,
        .no_ha = json_is_false(json_object_get(call->params, "ha")),
        .cpus = spec->config.cpus,
        .memory = spec->config.memory,
    };
    int r = api_blame_caller(call, constraints_check(placement, &spec->config, &call->err));
    if (r)
        return r;
    if (restart)
        cluster_restart_parse(restart, &machine->restart);
    if ((host && check_host(call, host)) || api_replicas_read_params(call, machine))
        return -call->err.code;
    snprintf(machine->name, sizeof(machine->name), "%s", name);
    snprintf(machine->host, sizeof(machine->host), "%s", host ? host : "");
    machine->config_text = machine_spec_to_text(spec);
    machine->placement = placement ? json_dumps(placement, JSON_COMPACT) : NULL;
    machine->path_policy = path_policy_update(NULL, machine, api_trust_level(call));
    return machine->config_text && machine->path_policy && (machine->placement || !placement)
               ? 0
               : error_set(&call->err, ENOMEM, "out of memory");
}

// A tenant's machines start from an image in a pool. Any other disk could belong to another tenant.
static int check_tenant_request(struct api_call *call)
{
    const json_t *placement = json_object_get(call->params, "placement");
    if (!call->caller->tenant[0])
        return 0;
    if (constraints_need_operator(placement))
        return api_refuse(call, EPERM,
                          "tenants can't raise a machine's priority or exclude it from balancing. "
                          "Ask a cluster operator");
    if (api_text(call, "image"))
        return api_blame_caller(
            call, config_origin_check(ORIGIN_TENANT, json_object_get(call->params, "description"),
                                      &call->err));
    return api_refuse(call, EPERM,
                      "tenants can only create machines from an \"image\" in a cluster \"pool\"");
}

// Image-based machines are resizable by default, but only once every host could run them.
static int api_create_enable_resizing(struct api_call *call, struct machine_spec *spec)
{
    if (!spec->image ||
        config_members_in(json_object_get(call->params, "description")) & CONFIG_RESIZABLE)
        return spec->config.resizable ? 0 : machine_spec_omit(spec, CONFIG_RESIZABLE, &call->err);
    const int r = record_rules_check_upgraded(call, "resizable machines");
    spec->config.resizable = r == 0;
    if (r != -EBUSY)
        return r;
    call->err = (struct error){0};
    return 0;
}

// Describes the machine: as the client does, or from the image that it names.
static int api_create_read_machine(struct api_call *call, struct machine_record *machine)
{
    static const char *const for_images[] = {"pool", "disk_size", "user", "ssh_keys", "user_data"};
    const char *name = api_text(call, "name");
    auto_spec struct machine_spec spec = {0};
    json_auto_t *described = NULL;
    int r = 0;
    if (!name_is_free(name))
        r = api_refuse(call, EINVAL, "invalid machine name '%s': expected " NAME_RULE, name);
    else if (api_text(call, "image"))
        r = api_image_describe(call, &described);
    else
        described = json_incref(json_object_get(call->params, "description"));
    for (size_t i = 0; i < sizeof(for_images) / sizeof(for_images[0]) && !r; i++)
        if (!api_text(call, "image") && json_object_get(call->params, for_images[i]))
            r = api_refuse(call, EINVAL, "\"%s\" requires \"image\"", for_images[i]);
    if (!r && api_blame_caller(call, machine_spec_read(&spec, described, &call->err)
                                         ?: machine_config_check(&spec.config, &call->err)))
        r = error_prefix(&call->err, "\"description\"");
    if (!r)
        r = api_cpu_model_resolve(call, &spec);
    if (!r)
        r = api_create_enable_resizing(call, &spec);
    if (!r) {
        api_image_add_holders(call, spec.image);
        r = api_create_read_request(call, &spec, machine);
    }
    return r;
}

// For a tenant's machine, also reads the tenant's other machines, which count for its quota.
int api_create_read_view(struct api_call *call)
{
    const char *tenant = call->changed->tenant;
    return tenant[0] ? api_read_machines_of(call, tenant) : api_read_machine(call);
}

int api_create_fill(struct api_call *call, struct change *change)
{
    const struct machine_record *machine = call->changed;
    const char *uuid = call->operation.uuid;
    char name[RECORD_NAME_SIZE]; // with its tenant, as in the store
    struct record record;
    record_name_of(machine->tenant, machine->name, name);
    int r = record_client_get(&call->records, RECORD_NAME, name, &record, &call->err);
    if (!r && record.value.mod && call->result && strcmp(record.value.uuid.uuid, uuid) == 0)
        return 1; // an attempt whose outcome was unknown has created the machine
    if (!r && record.value.mod)
        return error_refuse(&call->err, "exists", EEXIST, "machine '%s' already exists",
                            machine->name);
    if (r)
        return r;
    change_compare(change, RECORD_NAME, name, 0);
    snprintf(change_put(change, RECORD_NAME, name)->uuid.uuid, UUID_TEXT_SIZE, "%s", uuid);
    change_put(change, RECORD_MACHINE, uuid)->machine = *machine;
    change_put(change, RECORD_OWNER, uuid);
    json_decref(call->result);
    call->result = json_pack("{s:s, s:s, s:s}", "uuid", uuid, "name", machine->name, "tenant",
                             machine->tenant);
    return machine->tenant[0] ? api_check_tenant(call, machine->tenant) : 0;
}

int api_vm_create(struct api_call *call)
{
    struct machine_record machine = {0};
    struct uuid random;
    int r = check_tenant_request(call);
    if (!r)
        r = api_create_read_machine(call, &machine);
    const char *tenant = r ? NULL : api_choose_tenant(call);
    if (!r && !tenant)
        r = -call->err.code;
    snprintf(machine.tenant, sizeof(machine.tenant), "%s", tenant ? tenant : "");
    if (!r && uuid_generate_random(&random))
        r = error_set(&call->err, EIO, "getrandom() failed");
    if (!r) {
        uuid_format(&random, call->operation.uuid);
        snprintf(call->operation.name, sizeof(call->operation.name), "%s", machine.name);
        call->changed = &machine;
        call->read = api_create_read_view;
        r = api_change(call, api_create_fill);
    }
    free(machine.config_text);
    free(machine.placement);
    free(machine.path_policy);
    return r;
}
