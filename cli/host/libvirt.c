// ferry libvirt serve
#include <ctype.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/log.h"
#include "base/text/text_list.h"
#include "cli/commands.h"
#include "cli/text/output.h"
#include "libvirt/server.h"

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
    char path[PATH_MAX], uri[3 * PATH_MAX];
    auto_close int listener = libvirt_server_listen(o->common.runtime_dir, o->socket, path, err);
    if (listener < 0)
        return listener;
    // With "session", clients choose a network and directories that need no privileges.
    snprintf(uri, sizeof(uri), "qemu+unix:///%s?socket=", geteuid() ? "session" : "system");
    for (const unsigned char *c = (const unsigned char *)path; *c; c++)
        text_list_add(uri, sizeof(uri), "", isalnum(*c) || strchr("/.-_", *c) ? "%c" : "%%%02X",
                      *c);
    output_answer(json_pack("{s:s}", "uri", uri), o->common.format, libvirt_print_address);
    fflush(stdout);
    log_open(STDERR_FILENO, o->verbose ? LOG_LEVEL_DEBUG : LOG_LEVEL_INFO);
    return libvirt_server_run(listener, o->common.runtime_dir, err);
}

static const struct subcommand serve_command = {
    .name = "libvirt serve",
    .arguments = "",
    .summary = "lets virsh, virt-install, virt-manager and Ansible manage this host's machines",
    .details = "The command prints the address for LIBVIRT_DEFAULT_URI, and runs until a signal "
               "ends it. Machines keep running then.\n"
               "Whoever can open the socket has all rights of the user who runs this command.",
    .examples = "ferry libvirt serve\n"
                "ferry libvirt serve --socket /run/libvirt/libvirt-sock\n",
    .options = options,
    OPTION_VALUES(struct libvirt_options),
    .act = libvirt_serve,
};

static const struct subcommand *const subcommands[] = {&serve_command, NULL};

const struct subcommand command_libvirt = {
    .name = "libvirt",
    .arguments = "COMMAND ...",
    .summary = "serves libvirt's clients, such as virsh and virt-manager",
    .group = subcommands,
};
