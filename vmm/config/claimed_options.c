#include "vmm/config/claimed_options.h"

#include <ctype.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/text/text_list.h"
#include "vmm/config/card_changes.h"
#include "vmm/config/machine_config_internal.h"

void config_mask_special_characters(char *text)
{
    for (char *c = text; *c; c++)
        if (!isalnum((unsigned char)*c) && !strchr("/._-+:,=@%", *c))
            *c = '?';
}

// An option that doesn't fit is left out as a whole, because half a path would be another path.
__attribute__((format(printf, 3, 4))) static void claimed_options_add(char *out, const char *option,
                                                                      const char *format, ...)
{
    char value[CLAIMED_OPTIONS_SIZE];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(value, sizeof(value), format, arguments);
    va_end(arguments);
    config_mask_special_characters(value);
    if (strlen(out) + strlen(option) + strlen(value) + sizeof(" -- ") <= CLAIMED_OPTIONS_SIZE)
        text_list_add(out, CLAIMED_OPTIONS_SIZE, " ", "--%s %s", option, value);
}

static void claimed_options_add_card(char *out, const struct net_config *card)
{
    char forwards[NET_FORWARDS_SIZE], text[CLAIMED_OPTIONS_SIZE];
    struct net_config shown = *card;
    net_forwards_without_login(card->forwards, forwards);
    shown.forwards = *forwards ? forwards : NULL;
    if (strcmp(net_config_format(&shown, text, sizeof(text)), "user") != 0)
        claimed_options_add(out, "net", "net%u=%s", card->number, text);
}

const char *claimed_options_format(const json_t *description, char out[CLAIMED_OPTIONS_SIZE])
{
    json_auto_t *claims = config_members_pick(
        description, CONFIG_NETS | CONFIG_SHARES | CONFIG_VSOCK | CONFIG_RESTART | CONFIG_CPU_TIME);
    auto_config struct machine_config config = {0};
    *out = 0;
    if (machine_config_init(&config) != 0 ||
        config_read_members(&config, claims, &(struct error){0}) != 0)
        return out;
    for (unsigned i = 0; i < machine_config_card_count(&config); i++)
        claimed_options_add_card(out, &config.nets[i]);
    for (const struct share_config *share = config.shares;
         share < config.shares + config.share_count; share++)
        claimed_options_add(out, "share", "%s:%s%s", share->path, share->mount,
                            share->read_only ? ",ro" : "");
    if (config.vsock.socket)
        claimed_options_add(out, "vsock", "cid=%u,socket=%s", config.vsock.cid,
                            config.vsock.socket);
    if (config.restart_limit)
        claimed_options_add(out, "restart", "on-failure:%u", config.restart_limit);
    else if (config.restart != RESTART_NO)
        claimed_options_add(out, "restart", "%s", machine_restart_names[config.restart]);
    const struct cpu_setting *cpu = &config.cpu_time.machine;
    if (cpu->weight)
        claimed_options_add(out, "cpu-weight", "%u", cpu->weight);
    if (cpu->cap)
        claimed_options_add(out, "cpu-cap", "%g%%", cpu->cap / 10.0);
    return out;
}
