// Failure points of both sides of a migration, which can also harm their connections.
#include "migrate/source_internal.h"
#include "migrate/target_internal.h"
#include "tests/lib/defects/failure_point.h"

#include <string.h>

static void send_garbage(struct channel *channel)
{
    uint8_t noise[64];
    struct iovec iov = {noise, sizeof(noise)};
    memset(noise, 0xff, sizeof(noise));
    if (channel->fd >= 0)
        channel_send(channel, &iov, 1);
}

void failure_point_source(struct migration_source *s, const char *name)
{
    enum failure_action action = failure_point(name);
    if (action == FAILURE_GARBAGE) {
        send_garbage(&s->control);
        send_garbage(&s->data[0]);
    }
    if (action != FAILURE_CUT)
        return;
    channel_shutdown(&s->control);
    for (unsigned i = 0; i < s->params.streams; i++)
        channel_shutdown(&s->data[i]);
}

void failure_point_target(struct migration_target *t, const char *name)
{
    enum failure_action action = failure_point(name);
    if (action == FAILURE_GARBAGE) {
        pthread_mutex_lock(&t->send_lock);
        send_garbage(&t->control);
        pthread_mutex_unlock(&t->send_lock);
    }
    if (action != FAILURE_CUT)
        return;
    channel_shutdown(&t->control);
    for (unsigned i = 0; i < MIGRATE_STREAMS_LIMIT; i++)
        channel_shutdown(&t->data[i]);
}
