// ferry libvirt serve and ferry libvirt check
#include <ctype.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/log.h"
#include "base/text/text_list.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"
#include "programs/libvirt/check.h"
#include "programs/libvirt/server.h"

struct libvirt_options {
    struct common_options common;
    const char *socket;
    bool verbose;
};

static const struct option_spec options[] = {
    TEXT_OPTION("socket", "PATH", struct libvirt_options, socket,
                "Socket to listen on (default: /run/ferry-libvirt.sock for root, otherwise in the "
                "runtime directory)"),
    FLAG_OPTION("verbose", struct libvirt_options, verbose,
                "Log every call and the reason for any failure"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static void libvirt_print_address(const json_t *answer)
{
    printf("%s\n", output_text_of(answer, "uri"));
}

static int libvirt_serve(const struct subcommand *command, void *values, struct error *err)
{
    const struct libvirt_options *o = values;
    struct libvirt_sockets sockets;
    char uri[3 * PATH_MAX];
    int r = libvirt_server_listen(o->common.runtime_dir, o->socket, &sockets, err);
    if (r)
        return r;
    // With "session", clients choose a network and directories that need no privileges.
    snprintf(uri, sizeof(uri), "qemu+unix:///%s?socket=", geteuid() ? "session" : "system");
    for (const unsigned char *c = (const unsigned char *)sockets.path; *c; c++)
        text_list_add(uri, sizeof(uri), "", isalnum(*c) || strchr("/.-_", *c) ? "%c" : "%%%02X",
                      *c);
    output_answer(json_pack("{s:s}", "uri", uri), o->common.format, libvirt_print_address);
    fflush(stdout);
    log_open(STDERR_FILENO, o->verbose ? LOG_LEVEL_DEBUG : LOG_LEVEL_INFO);
    return libvirt_server_run(&sockets, o->common.runtime_dir, err);
}

static const struct subcommand serve_command = {
    .name = "libvirt serve",
    .arguments = "",
    .summary = "Let libvirt clients manage this host's machines",
    .details =
        "Prints the LIBVIRT_DEFAULT_URI to use with virsh, virt-install, virt-manager or Ansible, "
        "then runs until stopped by a signal. Machines keep running after it exits.\n\n"
        "Anyone who can open the socket has the full privileges of the user running this command. "
        "A second socket, ending in -ro, provides read-only access.",
    .examples = "# Listen on the default socket\n"
                "ferry libvirt serve\n"
                "# Listen on libvirtd's socket\n"
                "ferry libvirt serve --socket /run/libvirt/libvirt-sock\n",
    .options = options,
    OPTION_VALUES(struct libvirt_options),
    .act = libvirt_serve,
};

// ---- ferry libvirt check ----

static void libvirt_print_lines(const json_t *report, const char *key)
{
    const json_t *line;
    size_t i;
    json_array_foreach (json_object_get(report, key), i, line)
        printf("  %s: %s\n", key, output_text(line));
}

static void libvirt_print_report(const json_t *report, bool verbose)
{
    const char *verdict = "works";
    if (json_array_size(json_object_get(report, "changed")))
        verdict = "works with changes";
    if (json_array_size(json_object_get(report, "refused")))
        verdict = "not supported yet";
    printf("%s ", output_text_of(report, "kind"));
    printf("%s: %s\n", output_text_of(report, "name"), verdict);
    libvirt_print_lines(report, "refused");
    libvirt_print_lines(report, "changed");
    if (verbose)
        libvirt_print_lines(report, "dropped");
}

static int libvirt_run_check(const struct subcommand *command, void *values, struct error *err)
{
    const struct libvirt_options *o = values;
    json_auto_t *reports = libvirt_check(o->common.runtime_dir, o->common.arguments, err);
    const json_t *report;
    size_t i;
    int status = STATUS_OK;
    if (!reports)
        return -err->code;
    if (!json_array_size(reports))
        return error_set(err, ENOENT, "no domain or network XML files found");
    json_array_foreach (reports, i, report) {
        if (json_array_size(json_object_get(report, "refused")))
            status = STATUS_FAILED;
        if (o->common.format != OUTPUT_JSON)
            libvirt_print_report(report, o->verbose);
    }
    if (o->common.format == OUTPUT_JSON)
        output_json(reports);
    return status;
}

static const struct option_spec check_options[] = {
    FLAG_OPTION("verbose", struct libvirt_options, verbose,
                "Also list settings that ferry can safely ignore"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static const struct subcommand check_command = {
    .name = "libvirt check",
    .arguments = "[FILE...]",
    .summary = "Check libvirt domains and networks for compatibility",
    .details = "FILE is a domain or network XML file, or a directory of them, and defaults to "
               "libvirtd's definitions (/etc/libvirt/qemu for root). The check is read-only and "
               "exits with status 1 if ferry would reject anything.",
    .examples = "# Check all of libvirtd's definitions\n"
                "ferry libvirt check\n"
                "# Check one domain\n"
                "ferry libvirt check web.xml\n",
    .options = check_options,
    OPTION_VALUES(struct libvirt_options),
    .act = libvirt_run_check,
};

static const struct subcommand *const subcommands[] = {&serve_command, &check_command, NULL};

const struct subcommand command_libvirt = {
    .name = "libvirt",
    .arguments = "COMMAND ...",
    .summary = "Serve libvirt clients such as virsh and virt-manager",
    .group = subcommands,
};
