// The connection, the host, and what the host offers to guests.
#include <stdlib.h>
#include <sys/sysinfo.h>
#include <sys/utsname.h>

#include "base/files/bounded_read.h"
#include "host/machines/machine_program.h"
#include "programs/libvirt/domains/domain.h"
#include "programs/libvirt/procedures.h"
#include "programs/libvirt/rpc/xml_writer.h"
#include "programs/libvirt/session.h"

enum { OPEN_READ_ONLY = 1, OPEN_NO_ALIASES = 2, MODEL_SIZE = 32 };
// Clients choose their defaults by the versions of libvirt and QEMU. Below QEMU 1.2, for example,
// virt-install asks for a raw volume even if it has a backing file.
enum { LIBVIRT_VERSION = 9000000, QEMU_VERSION = 7002000 };
enum {
    FEATURE_MIGRATION_V3 = 6,
    FEATURE_DESCRIPTORS = 8,
    FEATURE_STRING_PARAMETERS = 9,
    FEATURE_MIGRATION_PARAMETERS = 13,
    FEATURE_EVENT_CALLBACKS = 14,
};

static int connection_open(struct libvirt_call *call)
{
    struct libvirt_session *session = call->session;
    const char *uri = call->arguments[0].text ?: "";
    if (session->is_open)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "the connection is already open");
    if (*uri && strncmp(uri, "qemu:", 5) != 0)
        return libvirt_fail(call, LIBVIRT_NOT_SUPPORTED,
                            "unsupported URI '%s': expected qemu:///system or qemu:///session",
                            uri);
    int r = runtime_dir_open(&session->dir, call->runtime_dir, call->err);
    session->uri = strstr(uri, "/session") ? "qemu:///session" : "qemu:///system";
    session->is_read_only |= call->flags & OPEN_READ_ONLY;
    session->is_open = r == 0;
    return r;
}

static int connection_supports(struct libvirt_call *call)
{
    const uint64_t feature = call->arguments[0].number;
    return libvirt_reply_u32(
        call, feature == FEATURE_MIGRATION_V3 || feature == FEATURE_DESCRIPTORS ||
                  feature == FEATURE_STRING_PARAMETERS || feature == FEATURE_MIGRATION_PARAMETERS ||
                  feature == FEATURE_EVENT_CALLBACKS);
}

static int connection_get_constant(struct libvirt_call *call)
{
    return libvirt_reply_u32(call, (uint32_t)call->procedure->variant);
}

static int connection_list_logins(struct libvirt_call *call)
{
    enum { LOGIN_NONE };
    xdr_put_u32(call->reply, 1);
    return libvirt_reply_u32(call, LOGIN_NONE);
}

static int connection_get_type(struct libvirt_call *call)
{
    return libvirt_reply_text(call, "QEMU");
}

static int connection_get_uri(struct libvirt_call *call)
{
    return libvirt_reply_text(call, call->session->uri);
}

static int connection_get_version(struct libvirt_call *call)
{
    return libvirt_reply_u64(call, (uint64_t)call->procedure->variant);
}

// ---- the host ----

static int node_get_name(struct libvirt_call *call)
{
    struct utsname names = {0};
    uname(&names);
    return libvirt_reply_text(call, names.nodename);
}

// Returns the number in a line "KEY: NUMBER" near the beginning of a file in /proc, or 0.
static uint64_t node_read_number(const char *file, const char *key)
{
    char text[2048];
    bounded_read_file(text, sizeof(text), "/proc/%s", file);
    const char *line = strstr(text, key), *colon = line ? strchr(line, ':') : NULL;
    return colon ? strtoull(colon + 1, NULL, 10) : 0;
}

static int node_get_info(struct libvirt_call *call)
{
    static const char model[MODEL_SIZE] = "x86_64";
    for (unsigned i = 0; i < MODEL_SIZE; i++)
        xdr_put_u32(call->reply, (uint8_t)model[i]);
    xdr_put_u64(call->reply, node_read_number("meminfo", "MemTotal"));
    xdr_put_u32(call->reply, (uint32_t)get_nprocs());
    xdr_put_u32(call->reply, (uint32_t)node_read_number("cpuinfo", "cpu MHz"));
    xdr_put_u32(call->reply, 1); // NUMA nodes
    xdr_put_u32(call->reply, 1); // sockets
    xdr_put_u32(call->reply, (uint32_t)get_nprocs());
    return libvirt_reply_u32(call, 1); // threads
}

static int node_get_free_memory(struct libvirt_call *call)
{
    return libvirt_reply_u64(call, node_read_number("meminfo", "MemFree") << 10);
}

// ---- capabilities ----

static int capabilities_of_host(struct libvirt_call *call)
{
    struct xml_writer xml = {0};
    char program[PATH_MAX];
    int r = machine_program_find(program, call->err);
    if (r)
        return r;
    xml_line(&xml, "<capabilities>\n<host>\n<cpu>\n<arch>x86_64</arch>\n</cpu>");
    xml_line(&xml, "<migration_features>\n<live/>\n</migration_features>\n</host>");
    xml_line(&xml, "<guest>\n<os_type>hvm</os_type>\n<arch name='x86_64'>");
    xml_line(&xml, "<wordsize>64</wordsize>\n<emulator>%s</emulator>", program);
    xml_line(&xml, "<machine maxCpus='%d'>q35</machine>", MACHINE_CPUS_LIMIT);
    xml_line(&xml, "<machine maxCpus='%d'>pc</machine>", MACHINE_CPUS_LIMIT);
    xml_line(&xml, "<domain type='kvm'/>\n</arch>\n<features>");
    xml_line(&xml, "<acpi default='on' toggle='no'/>\n<apic default='on' toggle='no'/>");
    xml_line(&xml, "</features>\n</guest>\n</capabilities>");
    return xml_reply(call, &xml);
}

static void capabilities_offer(struct xml_writer *xml, const char *element, const char *choice,
                               const char *value)
{
    xml_line(xml, "<%s supported='yes'>\n<enum name='%s'>\n<value>%s</value>\n</enum>\n</%s>",
             element, choice, value, element);
}

static int capabilities_of_domains(struct libvirt_call *call)
{
    const char *architecture = call->arguments[1].text ?: "x86_64";
    struct xml_writer xml = {0};
    if (strcmp(architecture, "x86_64") != 0 && strcmp(architecture, "i686") != 0)
        return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "only x86 guests are supported");
    xml_line(&xml, "<domainCapabilities>\n<domain>kvm</domain>\n<machine>q35</machine>");
    xml_line(&xml, "<arch>%s</arch>\n<vcpu max='%d'/>", architecture, MACHINE_CPUS_LIMIT);
    capabilities_offer(&xml, "os", "firmware", "efi");
    xml_line(&xml, "<cpu>\n<mode name='host-passthrough' supported='yes'/>\n</cpu>\n<devices>");
    capabilities_offer(&xml, "disk", "bus", "virtio");
    capabilities_offer(&xml, "graphics", "type", "vnc");
    capabilities_offer(&xml, "video", "modelType", "virtio");
    capabilities_offer(&xml, "rng", "model", "virtio");
    capabilities_offer(&xml, "filesystem", "driverType", "virtiofs");
    xml_line(&xml, "<hostdev supported='no'/>\n<tpm supported='no'/>");
    xml_line(&xml, "</devices>\n</domainCapabilities>");
    return xml_reply(call, &xml);
}

const struct libvirt_procedure libvirt_host_procedures[] = {
    {66, "AuthList", "", .run = connection_list_logins,
     .note = "no authentication; socket permissions control access"},
    {1, "ConnectOpen", "of", .run = connection_open, .flags = OPEN_READ_ONLY | OPEN_NO_ALIASES},
    {2, "ConnectClose", "", .run = libvirt_reply_zeroes},
    {60, "ConnectSupportsFeature", "u", .run = connection_supports,
     .note = "keepalive isn't supported"},
    {149, "ConnectIsSecure", "", .run = connection_get_constant, .variant = true},
    {3, "ConnectGetType", "", .run = connection_get_type,
     .note = "reports QEMU so that clients use virtio"},
    {110, "ConnectGetURI", "", .run = connection_get_uri},
    {4, "ConnectGetVersion", "", .run = connection_get_version, .variant = QEMU_VERSION,
     .note = "reports 7.2.0 so that clients use their defaults for that QEMU version"},
    {157, "ConnectGetLibVersion", "", .run = connection_get_version, .variant = LIBVIRT_VERSION,
     .note = "9.0.0"},
    {5, "ConnectGetMaxVcpus", "o", .run = connection_get_constant, .variant = MACHINE_CPUS_LIMIT},
    {59, "ConnectGetHostname", "", .run = node_get_name},
    {7, "ConnectGetCapabilities", "", .run = capabilities_of_host},
    {342, "ConnectGetDomainCapabilities", "oooof", .run = capabilities_of_domains},
    {6, "NodeGetInfo", "", .run = node_get_info, .note = "all CPUs appear as cores of one socket"},
    {102, "NodeGetFreeMemory", "", .run = node_get_free_memory},
    {0},
};
