// The ways to a guest: its console, its screen and its addresses.
#include <arpa/inet.h>
#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "devices/net/net_mac.h"
#include "devices/screen/keys.h"
#include "host/machines/machine_client.h"
#include "host/machines/screen_client.h"
#include "host/networks/network.h"
#include "programs/libvirt/domains/domain.h"
#include "programs/libvirt/procedures.h"
#include "programs/libvirt/rpc/stream.h"
#include "programs/libvirt/session.h"

enum { CONSOLE_ALL_FLAGS = 3, GRAPHICS_SKIP_LOGIN = 1, FROM_AGENT = 1, FROM_ARP = 2 };
enum { YOUNG_MS = 5000, SCROLLBACK_SIZE = 128 << 10, ADDRESSES_LIMIT = 256 };

// A guest prints its first lines before the client that has started it can connect.
static int guest_open_console(struct libvirt_call *call, struct domain *domain)
{
    const char *device = call->arguments[1].text;
    const bool is_young = json_field_number(domain->summary, "uptime_ms") < YOUNG_MS;
    int ends[2];
    if (device && strcmp(device, "serial0") != 0 && strcmp(device, "console0") != 0)
        return libvirt_fail(call, LIBVIRT_NO_DEVICE, "only console serial0 is available");
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
        return error_set_errno(call->err, errno, "cannot create a socket");
    int r = control_client_call(domain->client, "console.connect",
                                json_pack("{s:{s:i}, s:i}", "socket", "fd", 0, "scrollback",
                                          is_young ? SCROLLBACK_SIZE : 0),
                                ends, 1, ACCESS_TIMEOUT_MS, NULL, call->err);
    close(ends[0]);
    if (r)
        close(ends[1]);
    return r ? r
             : libvirt_stream_open(call, ends[1], LIBVIRT_TO_CLIENT | LIBVIRT_FROM_CLIENT,
                                   UINT64_MAX);
}

static int guest_check_screen(struct libvirt_call *call)
{
    return call->arguments[1].number
               ? libvirt_fail(call, LIBVIRT_NO_DEVICE, "only screen 0 is available")
               : 0;
}

static int guest_open_screen(struct libvirt_call *call, struct domain *domain)
{
    call->reply_fd =
        guest_check_screen(call) ?: screen_client_vnc(domain->client, domain->machine, call->err);
    return call->reply_fd < 0 ? call->reply_fd : 0;
}

// Returns a file in memory, or -errno with a message.
static int guest_store_picture(const struct screen_copy *copy, struct error *err)
{
    auto_close int fd = memfd_create("screenshot", MFD_CLOEXEC);
    auto_fclose FILE *file = fdopen(fcntl(fd, F_DUPFD_CLOEXEC, 0), "w");
    const int result = file && screen_client_write_ppm(copy, file) && fseek(file, 0, SEEK_SET) == 0
                           ? fcntl(fd, F_DUPFD_CLOEXEC, 0)
                           : -1;
    return result < 0 ? error_set_errno(err, errno, "cannot save the screenshot") : result;
}

static int guest_take_screenshot(struct libvirt_call *call, struct domain *domain)
{
    const struct timeval limit = {.tv_sec = ACCESS_TIMEOUT_MS / 1000};
    struct screen_copy copy = {0};
    auto_close int socket =
        guest_check_screen(call) ?: screen_client_picture(domain->client, call->err);
    if (socket < 0)
        return socket;
    setsockopt(socket, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof(limit));
    const int fd =
        screen_client_receive(socket, &copy, call->err) ?: guest_store_picture(&copy, call->err);
    free(copy.pixels);
    xdr_put_optional(call->reply, "image/x-portable-pixmap");
    return fd < 0 ? fd : libvirt_stream_open(call, fd, LIBVIRT_TO_CLIENT, UINT64_MAX);
}

// Returns 0 if the keyboard has no key with this code.
static uint32_t guest_find_key(uint64_t code_set, uint64_t code)
{
    enum { CODES_LINUX, CODES_XT, CODES_AT_SET_1, CODES_QNUM = 9, EXTENDED = 0xe000 };
    if (code_set == CODES_LINUX)
        return code < KEYS_LIMIT ? (uint32_t)code : 0;
    if (code_set == CODES_AT_SET_1 && code / KEYS_EXTENDED == EXTENDED / KEYS_EXTENDED)
        return keys_from_scancode((unsigned)(code - EXTENDED + KEYS_EXTENDED));
    const bool is_plain =
        (code_set == CODES_XT || code_set == CODES_AT_SET_1) && code < KEYS_EXTENDED;
    return is_plain || (code_set == CODES_QNUM && code <= UINT8_MAX)
               ? keys_from_scancode((unsigned)code)
               : 0;
}

static int guest_send_keys(struct libvirt_call *call, struct domain *domain)
{
    enum { KEYS_AT_ONCE = 16, HOLD_LIMIT_MS = 10000 };
    const json_t *codes = call->arguments[3].list;
    const size_t count = json_array_size(codes);
    uint32_t keys[KEYS_AT_ONCE];
    if (count > KEYS_AT_ONCE)
        return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "too many keys (maximum: %d)",
                            KEYS_AT_ONCE);
    for (size_t i = 0; i < count; i++) {
        const json_int_t code = json_integer_value(json_array_get(codes, i));
        keys[i] = guest_find_key(call->arguments[1].number, (uint64_t)code);
        if (!keys[i])
            return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT,
                                "unsupported keycode %#llx. Use the 'linux' codeset", code);
    }
    if (!domain->running->config.screen)
        return libvirt_fail(call, LIBVIRT_NO_DEVICE,
                            "the domain has no keyboard because it has no <graphics> device");
    return screen_client_press(domain->client, keys, (unsigned)count,
                               MIN(call->arguments[2].number, HOLD_LIMIT_MS) * NSEC_PER_MSEC,
                               call->err);
}

// ---- addresses ----

// The guest chooses these texts, and clients print them.
static const char *guest_check_word(const char *text)
{
    for (const char *c = text; *c; c++)
        if (!isprint((unsigned char)*c) || c - text > UINT8_MAX)
            return "?";
    return text;
}

static struct xdr_list guest_add_interface(struct xdr_list *interfaces, const char *name,
                                           const char *mac)
{
    xdr_list_add(interfaces);
    xdr_put_string(interfaces->out, guest_check_word(name));
    xdr_put_optional(interfaces->out, *mac ? guest_check_word(mac) : NULL);
    return xdr_list_begin(interfaces->out);
}

static void guest_add_address(struct xdr_list *addresses, const char *text, uint64_t prefix)
{
    const bool is_ipv6 = strchr(text, ':');
    struct in6_addr parsed;
    if (addresses->count == ADDRESSES_LIMIT ||
        inet_pton(is_ipv6 ? AF_INET6 : AF_INET, text, &parsed) != 1)
        return;
    xdr_list_add(addresses);
    xdr_put_u32(addresses->out, is_ipv6);
    xdr_put_string(addresses->out, text);
    xdr_put_u32(addresses->out, (uint32_t)prefix);
}

static int guest_ask_agent(struct libvirt_call *call, const struct domain *domain,
                           struct xdr_list *interfaces)
{
    struct agent_client *agent = NULL;
    json_auto_t *answer = NULL;
    int r = agent_client_connect(domain->client, false, ACCESS_TIMEOUT_MS, &agent, call->err);
    if (r)
        return r;
    r = agent_client_call(agent, "guest-network-get-interfaces", NULL, ACCESS_TIMEOUT_MS, &answer,
                          call->err);
    agent_client_close(agent);
    for (size_t i = 0, k; i < json_array_size(answer) && i < ADDRESSES_LIMIT; i++) {
        const json_t *nic = json_array_get(answer, i), *address;
        struct xdr_list addresses = guest_add_interface(interfaces, json_field_text(nic, "name"),
                                                        json_field_text(nic, "hardware-address"));
        json_array_foreach (json_object_get(nic, "ip-addresses"), k, address)
            guest_add_address(&addresses, json_field_text(address, "ip-address"),
                              json_field_number(address, "prefix"));
    }
    return r;
}

static int guest_add_lease(const struct net_config *nic, struct xdr_list *interfaces,
                           struct error *err)
{
    char id[DEVICE_ID_SIZE], text[NET_MAC_TEXT_SIZE];
    const char *name = nic->interface, *mac = net_mac_format(nic->mac, text);
    json_auto_t *state = NULL;
    struct network network;
    int r = network_read(&network, name, err) ?: network_inspect(name, &state, err);
    const char *address =
        json_field_text(json_list_find(json_object_get(state, "machines"), "mac", mac), "address");
    if (r || !*address)
        return r;
    struct xdr_list addresses = guest_add_interface(interfaces, domain_nic_target(nic, id), mac);
    guest_add_address(&addresses, address, network.subnet.prefix);
    return 0;
}

static int guest_list_addresses(struct libvirt_call *call, struct domain *domain)
{
    struct xdr_list interfaces = xdr_list_begin(call->reply);
    const struct machine_config *config = &domain->running->config;
    if (call->arguments[1].number == FROM_AGENT && call->session->is_read_only)
        return libvirt_fail(call, LIBVIRT_DENIED,
                            "cannot query the guest agent on a read-only connection");
    if (call->arguments[1].number == FROM_AGENT)
        return guest_ask_agent(call, domain, &interfaces);
    if (call->arguments[1].number > FROM_ARP)
        return libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT, "unknown address source");
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].kind == NET_NAMED &&
            guest_add_lease(&config->nets[i], &interfaces, call->err))
            return -call->err->code;
    return 0;
}

const struct libvirt_procedure libvirt_guest_procedures[] = {
    {201, "DomainOpenConsole", "Dof", .on_domain = guest_open_console, .live = true,
     .changes = true, .flags = CONSOLE_ALL_FLAGS, .note = "multiple clients can share the console"},
    {343, "DomainOpenGraphicsFD", "Duf", .on_domain = guest_open_screen, .live = true,
     .changes = true, .flags = GRAPHICS_SKIP_LOGIN, .note = "VNC; local clients only"},
    {211, "DomainScreenshot", "Duf", .on_domain = guest_take_screenshot, .live = true,
     .changes = true, .note = "PPM"},
    {226, "DomainSendKey", "DuuAf", .on_domain = guest_send_keys, .live = true, .changes = true,
     .slow = true, .note = "supported codesets: linux, xt, atset1 and qnum"},
    {353, "DomainInterfaceAddresses", "Duf", .on_domain = guest_list_addresses, .live = true,
     .slow = true,
     .note = "the `agent` source queries the guest; other sources only cover named networks"},
    {0},
};
