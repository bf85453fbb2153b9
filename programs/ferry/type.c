// ferry type
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "devices/screen/key_text.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"
#include "vmm/control/control_screen.h"

struct type_options {
    struct common_options common;
    uint64_t timeout_ns;
    const char *text, *rest;
};

// Each call types a part of the text.
static int type_one(struct machine_link *link, void *opaque, struct error *err)
{
    struct type_options *o = opaque;
    uint64_t progress = clock_monotonic_ns();
    int r = 0;
    while (r == 0) {
        json_auto_t *result = NULL;
        r = machine_link_call(link, "type", json_pack("{s:s}", "text", o->rest), &result, err);
        if (r)
            break;
        size_t before = strlen(o->rest), left = strlen(output_text_of(result, "rest"));
        if (left == 0 && json_is_true(json_object_get(result, "taken")))
            return 0;
        if (left < before) {
            o->rest += before - left;
            progress = clock_monotonic_ns();
        } else if (clock_monotonic_ns() - progress >= o->timeout_ns) {
            return error_set(
                err, ETIMEDOUT,
                "the guest isn't accepting input (%zu characters typed). It may be paused or busy",
                (size_t)(o->rest - o->text));
        }
    }
    // A retry on the machine's new host could type keys twice.
    return r == -ECONNRESET
               ? error_set(err, EPIPE,
                           "the machine stopped or migrated before all the text was sent")
               : r;
}

static int type_run(const struct subcommand *command, void *values, struct error *err)
{
    struct type_options *o = values;
    struct error why = {0};
    auto_free char *input = NULL;
    o->text = o->common.arguments[1];
    if (!o->text) {
        input = calloc(1, SCREEN_TEXT_LIMIT + 2);
        if (!input || (!fread(input, 1, SCREEN_TEXT_LIMIT + 1, stdin) && ferror(stdin)))
            return error_set_errno(err, errno, "cannot read standard input");
        o->text = input;
    }
    o->rest = o->text;
    return key_text_check(o->text, &why) ? options_usage_error(command, "%s", why.message)
                                         : command_run_on_machines(command, &o->common);
}

static const struct option_spec options[] = {
    TIMEOUT_OPTION("timeout", "TIME", struct type_options, timeout_ns,
                   "How long to wait for the guest to read each key (default: 60s)", .letter = 't'),
    OPTIONS_RUNTIME_DIR,
    OPTIONS_CLUSTER,
    {0},
};
const struct subcommand command_type = {
    .name = "type",
    .arguments = "NAME [TEXT]",
    .summary = "Send keystrokes to a machine that has a screen",
    .details = "ferry uses a US keyboard layout and waits for the guest to read each key before "
               "sending the next. Omit TEXT to read from standard input, which is useful for "
               "passwords. If the text starts with a dash, put -- before it:\n"
               "  ferry type web -- '-l{Enter}'\n\n"
               "Enclose special keys in braces, as in 'root{Enter}' or '{Ctrl+Alt+F2}', and use {{ "
               "for a literal brace. The key names are Enter, Tab, Esc, Space, Backspace, Delete, "
               "Insert, Home, End, PageUp, PageDown, Up, Down, Left, Right, F1 to F12, Ctrl, Alt, "
               "AltGr, Shift, Super, Menu, CapsLock and SysRq.",
    .examples = "# Type a user name and press Enter\n"
                "ferry type web 'root{Enter}'\n"
                "# Switch to the second virtual console\n"
                "ferry type web '{Ctrl+Alt+F2}'\n",
    .options = options,
    .hints =
        (const struct option_hint[]){{"*", "to type it as text, use `ferry type NAME -- TEXT`"},
                                     {0}},
    OPTION_VALUES(struct type_options, .timeout_ns = 60 * NSEC_PER_SEC),
    .machines = &(const struct machine_command){.need = NEED_GUEST, .on_link = type_one},
    .act = type_run,
};
