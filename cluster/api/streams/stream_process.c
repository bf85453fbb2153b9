#include "cluster/api/streams/stream_process.h"

#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/background.h"
#include "base/ids.h"
#include "base/json_fields.h"
#include "base/process/run_program.h"
#include "cluster/api/streams/stream_program.h"

enum { WHAT_SIZE = 16, STACK_BYTES = 256 * 1024 };
enum stage { STARTING, RUNNING, EXITED };

struct stream_process {
    uv_async_t changed;
    const struct stream_process_callbacks *callbacks;
    void *context;
    int fd;
    char what[WHAT_SIZE], machine[UUID_TEXT_SIZE];
    char *request;
    int pidfd; // a pidfd, or -1; the thread sets it before `stage`
    enum stage stage;
    pthread_mutex_t lock; // guards `stage`, and is held until `changed` has been signaled
    bool reported, stopped;
};

// Returns the request of stream_program.h, or NULL if out of memory. The caller frees it.
static char *stream_process_write_request(const struct streams *streams, const json_t *question,
                                          const struct stream_caller *caller)
{
    json_auto_t *request =
        json_pack("{s:s, s:O*, s:O*, s:O*, s:b, s:b}", "runtime_dir", streams->dir->path, "follow",
                  json_object_get(question, "follow"), "tail", json_object_get(question, "tail"),
                  "interval_ns", json_object_get(question, "interval_ns"), "read_only",
                  caller->read_only, "is_tenant", caller->is_tenant);
    // The control proxy only writes audit entries if the request names the caller.
    if (!caller->audited &&
        json_object_update_new(request, json_pack("{s:s, s:s}", "caller", caller->name, "origin",
                                                  caller->peer_address)))
        return NULL;
    return json_dumps(request, JSON_COMPACT);
}

// ---- the thread ----

static void set_stage(struct stream_process *process, enum stage stage)
{
    pthread_mutex_lock(&process->lock);
    process->stage = stage;
    uv_async_send(&process->changed); // after ENDED, the loop's thread frees the process
    pthread_mutex_unlock(&process->lock);
}

static void *stream_process_run(void *opaque)
{
    struct stream_process *process = opaque;
    const char *const words[] = {PROGRAM_SELF,     STREAM_PROGRAM,   process->what,
                                 process->machine, process->request, NULL};
    pid_t child = 0;
    background_begin();
    int r = program_start(words, process->fd, process->fd, -1, &child);
    close(process->fd);
    if (!r) {
        process->pidfd = (int)syscall(SYS_pidfd_open, child, 0);
        set_stage(process, RUNNING);
        program_wait(child, NULL);
    }
    set_stage(process, EXITED);
    return NULL;
}

// ---- the loop's thread ----

static void stream_process_closed(uv_handle_t *handle)
{
    struct stream_process *process = handle->data;
    if (process->pidfd >= 0)
        close(process->pidfd);
    free(process->request);
    free(process);
}

static void changed(uv_async_t *handle)
{
    struct stream_process *process = handle->data;
    pthread_mutex_lock(&process->lock);
    bool exited = process->stage == EXITED;
    pthread_mutex_unlock(&process->lock);
    if (!process->reported)
        process->callbacks->started(process->context, process->pidfd >= 0);
    process->reported = true;
    if (exited) {
        process->callbacks->exited(process->context);
        uv_close((uv_handle_t *)handle, stream_process_closed);
    } else if (process->stopped) {
        stream_process_stop(process);
    }
}

struct stream_process *stream_process_start(const struct streams *streams, const char *machine,
                                            const json_t *question,
                                            const struct stream_caller *caller, int fd,
                                            const struct stream_process_callbacks *callbacks,
                                            void *context)
{
    struct stream_process *process = calloc(1, sizeof(*process));
    if (!process || uv_async_init(streams->loop, &process->changed, changed)) {
        free(process);
        close(fd);
        return NULL;
    }
    process->lock = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    process->changed.data = process;
    process->callbacks = callbacks;
    process->context = context;
    process->fd = fd;
    process->pidfd = -1;
    snprintf(process->machine, sizeof(process->machine), "%s", machine);
    snprintf(process->what, sizeof(process->what), "%s", json_field_text(question, "what"));
    process->request = stream_process_write_request(streams, question, caller);
    if (process->request && background_start_thread(stream_process_run, process, STACK_BYTES) == 0)
        return process;
    close(fd);
    uv_close((uv_handle_t *)&process->changed, stream_process_closed);
    return NULL;
}

void stream_process_stop(struct stream_process *process)
{
    if (!process)
        return;
    process->stopped = true;
    // Safe even if the thread has already reaped the process, because a pidfd never refers to
    // another process.
    if (process->reported && process->pidfd >= 0)
        syscall(SYS_pidfd_send_signal, process->pidfd, SIGTERM, NULL, 0);
}
