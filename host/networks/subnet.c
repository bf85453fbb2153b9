#include "host/networks/subnet.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>

#include "base/crc32c.h"
#include "base/json_fields.h"
#include "base/units.h"

enum { PREFIX_LEAST = 8, PREFIX_MOST = 29 };

uint32_t subnet_mask(const struct subnet *subnet)
{
    return subnet->prefix ? UINT32_MAX << (32 - subnet->prefix) : 0;
}

char *subnet_format_address(uint32_t address, char *out)
{
    const struct in_addr in = {htonl(address)};
    inet_ntop(AF_INET, &in, out, SUBNET_ADDRESS_SIZE);
    return out;
}

char *subnet_format(const struct subnet *subnet, char *out)
{
    char address[SUBNET_ADDRESS_SIZE];
    snprintf(out, SUBNET_TEXT_SIZE, "%s/%u", subnet_format_address(subnet->address, address),
             subnet->prefix);
    return out;
}

int subnet_parse(const char *text, struct subnet *subnet, struct error *err)
{
    char address[SUBNET_ADDRESS_SIZE], right[SUBNET_TEXT_SIZE];
    const char *slash = strchr(text, '/');
    size_t length = slash ? (size_t)(slash - text) : sizeof(address);
    struct in_addr in;
    uint64_t prefix;
    if (length < sizeof(address)) {
        memcpy(address, text, length);
        address[length] = 0;
    }
    if (length >= sizeof(address) || inet_pton(AF_INET, address, &in) != 1 ||
        units_parse_number(slash + 1, 32, &prefix) != 0)
        return error_set(err, EINVAL,
                         "invalid subnet '%s': expected CIDR notation, such as 10.1.2.0/24", text);
    if (prefix < PREFIX_LEAST || prefix > PREFIX_MOST)
        return error_set(err, EINVAL,
                         "invalid subnet '%s': prefix length must be between %d and %d", text,
                         PREFIX_LEAST, PREFIX_MOST);
    *subnet = (struct subnet){ntohl(in.s_addr), (unsigned)prefix};
    if (!(subnet->address & ~subnet_mask(subnet)))
        return 0;
    subnet->address &= subnet_mask(subnet);
    return error_set(err, EINVAL, "invalid subnet '%s': host bits are set. Did you mean %s?", text,
                     subnet_format(subnet, right));
}

bool subnet_overlaps(const struct subnet *a, const struct subnet *b)
{
    uint32_t common = subnet_mask(a) & subnet_mask(b);
    return (a->address & common) == (b->address & common);
}

uint32_t subnet_parse_address(const char *text)
{
    struct in_addr in;
    return inet_pton(AF_INET, text, &in) == 1 ? ntohl(in.s_addr) : 0;
}

int subnet_check_address(const struct subnet *subnet, uint32_t address, struct error *err)
{
    char texts[3][SUBNET_ADDRESS_SIZE];
    const uint32_t first = subnet->address + 2, last = subnet->address + ~subnet_mask(subnet) - 1;
    if (address >= first && address <= last)
        return 0;
    return error_set(err, EINVAL, "ip=%s is out of range. Use an address from %s to %s",
                     subnet_format_address(address, texts[0]),
                     subnet_format_address(first, texts[1]), subnet_format_address(last, texts[2]));
}

int subnet_choose_address(const struct subnet *subnet, const char *mac, const json_t *taken,
                          uint32_t *address, struct error *err)
{
    char text[SUBNET_TEXT_SIZE];
    const uint32_t half = ~subnet_mask(subnet) / 2 + 1, upper = half - 1, lower = half - 2;
    const uint32_t start = crc32c(0, mac, strlen(mac)) % upper;
    for (uint32_t i = 0; i < upper + lower; i++) {
        *address =
            subnet->address + (i < upper ? half + (start + i) % upper : half - 1 - (i - upper));
        if (!json_list_find(taken, "ip", subnet_format_address(*address, text)))
            return 0;
    }
    return error_set(err, ENOSPC, "no free addresses in %s", subnet_format(subnet, text));
}

static bool subnet_is_free(const struct subnet *taken, unsigned count, const struct subnet *subnet)
{
    for (unsigned i = 0; i < count; i++)
        if (subnet_overlaps(&taken[i], subnet))
            return false;
    return true;
}

int subnet_choose(const struct subnet *taken, unsigned count, struct subnet *subnet,
                  struct error *err)
{
    static const uint32_t firsts[] = {10u << 24 | 87u << 16, 192u << 24 | 168u << 16};
    for (unsigned i = 0; i < sizeof(firsts) / sizeof(firsts[0]); i++) {
        for (uint32_t third = 0; third < 256; third++) {
            *subnet = (struct subnet){firsts[i] | third << 8, 24};
            if (subnet_is_free(taken, count, subnet))
                return 0;
        }
    }
    return error_set(err, ENOSPC,
                     "cannot find a private subnet that doesn't overlap a host route. Specify one "
                     "with --subnet");
}
