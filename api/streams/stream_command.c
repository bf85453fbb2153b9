#include "api/streams/stream_command.h"

#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/background.h"
#include "base/ids.h"
#include "base/run_program.h"

enum { WORDS = 12, NUMBER_SIZE = 24, STACK_BYTES = 256 * 1024 };
enum stage { STARTING, RUNNING, ENDED };

struct stream_command {
    uv_async_t changed;
    const struct stream_command_callbacks *callbacks;
    void *context;
    int fd;
    const char *words[WORDS];
    char machine[UUID_TEXT_SIZE], number[NUMBER_SIZE];
    struct stream_caller caller;
    int process;      // a pidfd, or -1; the thread sets it before `stage`
    atomic_int stage; // enum stage
    bool reported, stopped;
};

// ---- the command line ----

static void stream_command_add_word(struct stream_command *command, const char *word)
{
    const char **next = command->words;
    while (*next)
        next++;
    *next = word;
}

// Adds an option with a number, if the question has it.
static void add_number(struct stream_command *command, const char *option, const json_t *value,
                       const char *unit)
{
    if (!json_is_integer(value) || json_integer_value(value) < 0)
        return;
    snprintf(command->number, NUMBER_SIZE, "%lld%s", (long long)json_integer_value(value), unit);
    stream_command_add_word(command, option);
    stream_command_add_word(command, command->number);
}

static void write_words(struct stream_command *command, const struct streams *streams,
                        const json_t *question)
{
    const char *what = json_string_value(json_object_get(question, "what"));
    bool is_relay = strcmp(what, "control") == 0, is_why = strcmp(what, "why") == 0;
    stream_command_add_word(command, streams->program);
    stream_command_add_word(command, is_relay ? "relay" : is_why ? "why" : "logs");
    stream_command_add_word(command, command->machine);
    stream_command_add_word(command, "--runtime-dir");
    stream_command_add_word(command, streams->dir->path);
    if (is_relay) {
        if (command->caller.read_only)
            stream_command_add_word(command, "--read-only");
        if (!command->caller.audited) {
            stream_command_add_word(command, "--caller");
            stream_command_add_word(command, command->caller.name);
            stream_command_add_word(command, "--origin");
            stream_command_add_word(command, command->caller.origin);
        }
    } else if (is_why) {
        stream_command_add_word(command, "--format=json");
        add_number(command, "--interval", json_object_get(question, "interval_ns"), "ns");
    } else {
        if (strcmp(what, "vmm-log") == 0)
            stream_command_add_word(command, "--vmm");
        if (json_is_true(json_object_get(question, "follow")))
            stream_command_add_word(command, "--follow");
        add_number(command, "--tail", json_object_get(question, "tail"), "");
    }
}

// ---- the thread ----

static void set_stage(struct stream_command *command, enum stage stage)
{
    atomic_store(&command->stage, stage);
    uv_async_send(&command->changed); // after ENDED, the loop's thread frees the command
}

static void *stream_command_run(void *opaque)
{
    struct stream_command *command = opaque;
    pid_t child = 0;
    background_begin();
    int r = program_start(command->words, command->fd, command->fd, -1, &child);
    close(command->fd);
    if (!r) {
        command->process = (int)syscall(SYS_pidfd_open, child, 0);
        set_stage(command, RUNNING);
        while (waitpid(child, NULL, 0) < 0 && errno == EINTR)
            continue;
    }
    set_stage(command, ENDED);
    return NULL;
}

static int stream_command_start_thread(struct stream_command *command)
{
    pthread_attr_t attributes;
    pthread_t thread;
    pthread_attr_init(&attributes);
    pthread_attr_setstacksize(&attributes, STACK_BYTES);
    pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
    int r = pthread_create(&thread, &attributes, stream_command_run, command);
    pthread_attr_destroy(&attributes);
    return r;
}

// ---- the loop's thread ----

static void stream_command_closed(uv_handle_t *handle)
{
    struct stream_command *command = handle->data;
    if (command->process >= 0)
        close(command->process);
    free(command);
}

static void changed(uv_async_t *handle)
{
    struct stream_command *command = handle->data;
    bool ended = atomic_load(&command->stage) == ENDED;
    if (!command->reported)
        command->callbacks->started(command->context, command->process >= 0);
    command->reported = true;
    if (ended) {
        command->callbacks->ended(command->context);
        uv_close((uv_handle_t *)handle, stream_command_closed);
    } else if (command->stopped) {
        stream_command_stop(command);
    }
}

struct stream_command *stream_command_start(const struct streams *streams, const char *machine,
                                            const json_t *question,
                                            const struct stream_caller *caller, int fd,
                                            const struct stream_command_callbacks *callbacks,
                                            void *context)
{
    struct stream_command *command = calloc(1, sizeof(*command));
    if (!command || uv_async_init(streams->loop, &command->changed, changed)) {
        free(command);
        close(fd);
        return NULL;
    }
    command->changed.data = command;
    command->callbacks = callbacks;
    command->context = context;
    command->fd = fd;
    command->process = -1;
    snprintf(command->machine, sizeof(command->machine), "%s", machine);
    command->caller = *caller;
    write_words(command, streams, question);
    if (stream_command_start_thread(command) == 0)
        return command;
    close(fd);
    uv_close((uv_handle_t *)&command->changed, stream_command_closed);
    return NULL;
}

void stream_command_stop(struct stream_command *command)
{
    if (!command)
        return;
    command->stopped = true;
    // The thread may not have reaped it yet, or has: a pidfd never means another process.
    if (atomic_load(&command->stage) != STARTING && command->process >= 0)
        syscall(SYS_pidfd_send_signal, command->process, SIGTERM, NULL, 0);
}
