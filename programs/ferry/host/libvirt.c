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
                "the socket to listen at (/run/ferry-libvirt.sock for root, or else in the runtime "
                "directory)"),
    FLAG_OPTION("verbose", struct libvirt_options, verbose, "log each call, and why it has failed"),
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
    .summary = "lets virsh, virt-install, virt-manager and Ansible manage this host's machines",
    .details = "The command prints the address for LIBVIRT_DEFAULT_URI, and runs until a signal "
               "ends it. Machines keep running then.\n"
               "Whoever can open the socket has all rights of the user who runs this command. A "
               "second socket, whose path ends with -ro, only lets clients read.",
    .examples = "ferry libvirt serve\n"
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
        verdict = "works, with changes";
    if (json_array_size(json_object_get(report, "refused")))
        verdict = "doesn't work yet";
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
        return error_set(err, ENOENT, "found no XML files of domains or networks");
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
                "also list the harmless settings that ferry drops"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static const struct subcommand check_command = {
    .name = "libvirt check",
    .arguments = "[FILE...]",
    .summary =
        "says whether ferry can take libvirt's domains and networks over, and changes nothing",
    .details = "A FILE has the XML of a domain or a network, or is a directory with such files. "
               "Without one, the command reads\n"
               "libvirtd's definitions, in /etc/libvirt/qemu for root. The status is 1 if "
               "something is refused.",
    .examples = "ferry libvirt check\n"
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
