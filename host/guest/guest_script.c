#include "host/guest/guest_script.h"

#include <sys/param.h>

#include "base/clock.h"
#include "host/guest/guest_requests.h"

#define SCRIPT_LIMIT_NS (300 * NSEC_PER_SEC)
enum { VARIABLES_LIMIT = 16, VARIABLE_SIZE = 2048 };

static int guest_script_await(struct guest_channel *session, struct guest_script_result *result,
                              struct error *err)
{
    const uint64_t deadline = clock_monotonic_ns() + SCRIPT_LIMIT_NS;
    struct guest_exit end = {0};
    int r;
    session->deadline_ns = MIN(session->deadline_ns, deadline);
    while (!(r = guest_message_receive(session, err)) && session->type != GUEST_MESSAGE_EXIT) {
        const size_t used = strlen(result->output);
        snprintf(result->output + used, sizeof(result->output) - used, "%.*s",
                 (int)session->body.length, session->body.data);
    }
    if (!r)
        r = guest_exit_read(session, &end, err);
    result->status = end.status;
    return r;
}

int guest_script_query(struct guest_client *client, const char *script,
                       const struct guest_variable *variables, struct guest_script_result *result,
                       struct error *err)
{
    char lines[VARIABLES_LIMIT][VARIABLE_SIZE];
    const char *environment[VARIABLES_LIMIT + 1] = {0};
    *result = (struct guest_script_result){0};
    for (size_t i = 0; variables[i].name; i++) {
        if (i == VARIABLES_LIMIT || snprintf(lines[i], VARIABLE_SIZE, "%s=%s", variables[i].name,
                                             variables[i].value ?: "") >= VARIABLE_SIZE)
            return error_set(err, E2BIG, "variable %s is too long to pass to the guest",
                             variables[i].name);
        environment[i] = lines[i];
    }
    const struct guest_command command = {
        .arguments = (const char *const[]){"sh", "-c", script, NULL}, .environment = environment};
    struct guest_channel *session;
    int r = guest_command_start(client, &command, &session, err);
    return guest_client_explain(client, r ?: guest_script_await(session, result, err), err);
}

int guest_run_script(struct guest_client *client, const char *script,
                     const struct guest_variable *variables, struct error *err)
{
    struct guest_script_result result;
    const int r = guest_script_query(client, script, variables, &result, err);
    if (r || !result.status)
        return r;
    for (char *newline; (newline = strchr(result.output, '\n'));)
        *newline = newline[1] ? ' ' : 0;
    return result.status == 1 && *result.output
               ? error_set(err, EREMOTEIO, "%.300s", result.output)
               : error_set(err, EREMOTEIO, "%.300s (exit status %d)", result.output, result.status);
}
