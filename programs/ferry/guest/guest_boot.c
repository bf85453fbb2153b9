#include "programs/ferry/guest/guest_boot.h"

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/file_symbol.h"
#include "base/retry.h"
#include "base/text/printable.h"
#include "host/guest/guest_requests.h"
#include "host/guest/guest_script.h"
#include "host/machines/machine_client.h"
#include "host/machines/run_record.h"
#include "programs/ferry/text/start_phases.h"
#include "vmm/config/machine_config.h"

FILE_SYMBOL("guest_boot_functions", "programs/ferry-guest/mount_shares.sh");
FILE_SYMBOL("guest_boot_script", "programs/ferry-guest/boot_result.sh");
extern const char guest_boot_functions[], guest_boot_script[];
// The script's exit statuses.
enum { SCRIPT_FAILED = 3, SCRIPT_ASK_AGAIN = 4, SCRIPT_NOT_MOUNTED = 5, SCRIPT_KILLED = 128 };

enum {
    STEP_MS = 200,
    REBOOT_POLL_MS = 500,
    AFTER_PROMPT_S = 5,
    AFTER_CLOUD_INIT_S = 120,
    RESETS_LIMIT = 5
};

struct guest_boot {
    struct guest_client *client;
    struct guest_channel *session; // once the program runs
    uint64_t begin_ns, prompt_ns;
    bool has_finished; // cloud-init has, in some boot
    const char *script;
    struct guest_script_result result;
    struct retry reboot; // a silent console ends this wait, too
};

// cloud-init starts the program before the console's login. A slow guest gets more time.
static int guest_boot_check_console(struct guest_boot *boot, const struct start_phases *phases,
                                    struct error *err)
{
    const uint64_t now = clock_monotonic_ns();
    const bool has_cloud_init = phases->has_cloud_init;
    if (phases->panicked)
        return error_set(err, EOWNERDEAD, "the guest kernel panicked");
    if (guest_client_state(boot->client).resets >= RESETS_LIMIT)
        return error_set(err, EOWNERDEAD, "the guest is stuck in a reboot loop");
    if (!phases->prompted || boot->session || boot->has_finished)
        boot->prompt_ns = now;
    if (now < boot->prompt_ns + (boot->prompt_ns - boot->begin_ns) / 4 +
                  (has_cloud_init ? AFTER_CLOUD_INIT_S : AFTER_PROMPT_S) * NSEC_PER_SEC)
        return 0;
    return error_set(
        err, ENOTSUP, "the guest agent (ferry-guest) didn't start: %s",
        has_cloud_init
            ? "check that the user data doesn't disable cloud-init vendor "
              "data and that the kernel supports virtio_console and iso9660"
            : "the image booted without cloud-init, which installs the agent. Use a cloud image");
}

// Returns -EAGAIN if the guest is about to reboot.
static int guest_boot_read_result(struct guest_boot *boot, struct error *err)
{
    boot->has_finished = true;
    int r = guest_script_query(boot->client, boot->script, &(struct guest_variable){0},
                               &boot->result, err);
    if (r)
        return r;
    if (boot->result.status != SCRIPT_ASK_AGAIN && boot->result.status <= SCRIPT_KILLED)
        return 0;
    retry_pause(&boot->reboot);
    return -EAGAIN;
}

static int guest_boot_step(void *opaque, const struct start_phases *phases, struct error *err)
{
    struct guest_boot *boot = opaque;
    int r = guest_client_await_program(boot->client, STEP_MS, err);
    if (r && r != -ETIMEDOUT)
        return r;
    if (!r && !boot->session)
        r = guest_watch_boot(boot->client, &boot->session, err);
    if (!r) {
        boot->session->silence_ms = STEP_MS;
        r = guest_message_expect(boot->session, GUEST_MESSAGE_DONE, err);
    }
    if (!r) {
        boot->session = NULL;
        r = guest_boot_read_result(boot, err);
    }
    if (r == -ECONNRESET || r == -ENOTCONN || r == -EAGAIN) // user data may reboot the guest
        boot->session = NULL;
    else if (r != -ETIMEDOUT)
        return r ? r : 1;
    *err = (struct error){0};
    return guest_boot_check_console(boot, phases, err);
}

// Returns the script with the machine's shared folders, or NULL if out of memory. Without `dir`,
// the machine is a cluster's, and has no such folders.
static char *guest_boot_make_script(const struct runtime_dir *dir, const char *name)
{
    enum { CONNECT_MS = 2000 };
    auto_config struct machine_config running = {0};
    struct control_client *machine = NULL;
    struct error ignored = {0};
    // The process gets no request, because most requests keep a boot from being cached.
    if (dir && machine_client_connect(dir, name, CONNECT_MS, &machine, &ignored) == 0) {
        json_auto_t *record = run_record_read(machine);
        control_client_close(machine);
        if (record)
            run_record_describe(record, &running, &ignored);
    }
    char *text = NULL;
    size_t length;
    FILE *script = open_memstream(&text, &length);
    if (!script)
        return NULL;
    // Configurations have no control characters there, so no line can end the here-document.
    fprintf(script, "%slist_shares() {\ncat <<'END'\n", guest_boot_functions);
    for (unsigned i = 0; i < running.share_count; i++)
        fprintf(script, "%s %s\n", running.shares[i].tag, running.shares[i].mount);
    fprintf(script, "END\n}\n%s", guest_boot_script);
    if (fclose(script) == 0)
        return text;
    free(text);
    return NULL;
}

int guest_boot_await(struct guest_client *client, const struct runtime_dir *dir, const char *name,
                     enum start_phase first, struct error *err)
{
    auto_free char *script = guest_boot_make_script(dir, name);
    if (!script)
        return error_set(err, ENOMEM, "out of memory");
    struct guest_boot boot = {.client = client,
                              .script = script,
                              .begin_ns = clock_monotonic_ns(),
                              .reboot = retry_begin(RETRY_FOREVER, REBOOT_POLL_MS)};
    const int r = start_phases_await(dir, name, first, guest_boot_step, &boot, err);
    const int status = boot.result.status;
    if (r || (status && status != SCRIPT_FAILED && status != SCRIPT_NOT_MOUNTED))
        return r; // a guest may not have sh
    printable_make(boot.result.output, strlen(boot.result.output), true);
    fputs(boot.result.output, stderr);
    if (status == SCRIPT_NOT_MOUNTED)
        return error_set(
            err, EREMOTEIO,
            "cannot mount a shared folder in machine '%s'. Check that the guest kernel supports "
            "virtiofs and that the mount point is a directory or can be created",
            name);
    if (status == SCRIPT_FAILED)
        return error_set(err, EREMOTEIO,
                         "cloud-init failed in '%s', so setup is incomplete. For details, see "
                         "/var/log/cloud-init.log in the guest",
                         name);
    return 0;
}
