// The cluster's timeouts: their defaults, and which ones are safe together.
#include "cluster/records/records.h"

#include <sys/param.h>

void settings_default(struct settings_record *settings)
{
    *settings = (struct settings_record){
        .generation = 1,
        .lease_ns = 10 * UINT64_C(1000000000),
        .deadline_ns = 8 * UINT64_C(1000000000),
        .renew_ns = 2 * UINT64_C(1000000000),
        .stop_ns = 1 * UINT64_C(1000000000),
        .drift_ppm = 1000,
    };
}

uint64_t settings_pace_ns(const struct settings_record *s)
{
    const uint64_t second = UINT64_C(1000000000);
    uint64_t pace = s->lease_ns / 10 > second ? s->lease_ns / 10 : second;
    return pace < s->renew_ns ? pace : s->renew_ns;
}

int settings_check(const struct settings_record *s, uint64_t election_max_ns, struct error *err)
{
    const uint64_t million = 1000000, limit = UINT64_C(1000000000) * 3600 * 24;
    if (s->drift_ppm >= million || s->lease_ns > limit || s->deadline_ns > limit ||
        s->stop_ns > limit || s->renew_ns == 0)
        return error_set(err, EINVAL, "a cluster timeout is out of range");
    // In nanoseconds, rounded to the safe side. A day fits into 64 bits.
    uint64_t stopped =
        s->deadline_ns / (million - s->drift_ppm) * million + 2 * million + s->stop_ns;
    uint64_t fenced = s->lease_ns / (million + s->drift_ppm) * million;
    if (stopped >= fenced)
        return error_set(err, EINVAL,
                         "the lease (%lu ms) must be longer than the deadline (%lu ms) plus the "
                         "stop time (%lu ms) plus a margin for clock drift (%u ppm). Otherwise, "
                         "machines could keep running on a host that was declared dead",
                         s->lease_ns / million, s->deadline_ns / million, s->stop_ns / million,
                         s->drift_ppm);
    if (s->renew_ns > s->deadline_ns / 2)
        return error_set(err, EINVAL,
                         "the renewal interval must be at most half the deadline, or a single "
                         "missed renewal would stop machines");
    if (s->lease_ns < 4 * election_max_ns)
        return error_set(err, EINVAL,
                         "the lease must be at least four times the maximum election timeout (%lu "
                         "ms), or it could expire during an election",
                         election_max_ns / million);
    return 0;
}

// A host's last renewal began at s, so its machines stop at s + D. R is the renewal interval, and
// also the longest time that an attempt takes.
//   s + 2 R: the host asks the others, because two renewals are missing
//   (renewal_needs_confirmation)
//   + FAILSAFE_ASK_MS: the first question is sent, and a working network answers in the time below
//   + R: time to repeat questions that got lost
// This must be before s + D.
enum { CONFIRMATION_MS = FAILSAFE_ASK_MS + 100 }; // until other hosts have answered

// The timeout is one renewal interval, plus a quarter of the slack that the timeline above leaves
// before the deadline, and at most two intervals.
uint64_t settings_renewal_timeout_ns(const struct settings_record *s)
{
    uint64_t needed = 3 * s->renew_ns + CONFIRMATION_MS * UINT64_C(1000000);
    uint64_t more = s->deadline_ns > needed ? (s->deadline_ns - needed) / 4 : 0;
    return s->renew_ns + (more < s->renew_ns ? more : s->renew_ns);
}

int settings_check_failsafe(const struct settings_record *s, struct error *err)
{
    const uint64_t million = 1000000, answers = CONFIRMATION_MS;
    uint64_t deadline = s->deadline_ns / million, renew = s->renew_ns / million;
    if (3 * renew + answers <= deadline)
        return 0;
    return error_set(
        err, EINVAL,
        "a --deadline of %lu ms is too short for failsafe mode and would stop machines on healthy "
        "hosts. Raise it to at least %lu ms, or lower the renewal interval to %lu ms or less",
        deadline, 3 * renew + answers, deadline > answers ? (deadline - answers) / 3 : 0);
}

int settings_check_new(const struct settings_record *s, uint64_t election_max_ns, struct error *err)
{
    const uint64_t least = 100 * UINT64_C(1000000);
    int r = settings_check(s, election_max_ns, err);
    if (r)
        return r;
    if (s->stop_ns < least || s->renew_ns < least)
        return error_set(err, EINVAL,
                         "the stop time and the renewal interval must be at least 100 ms, because "
                         "stopping a machine or renewing a lease can take that long");
    return settings_check_failsafe(s, err);
}

struct settings_record settings_after_change(const struct settings_record *s)
{
    struct settings_record after = *s;
    if (s->next_lease_ns) {
        after.lease_ns = s->next_lease_ns;
        after.deadline_ns = s->next_deadline_ns;
        after.renew_ns = s->next_renew_ns;
    }
    after.next_lease_ns = after.next_deadline_ns = after.next_renew_ns = 0;
    return after;
}

// The proposal has the proportions of the defaults: a deadline of four intervals, and a lease of
// five. Its pace is half an interval, and a read should take a quarter of that at most.
bool settings_propose(const struct settings_record *s, size_t hosts, bool in_etcd,
                      uint64_t answer_ns, struct settings_record *proposed)
{
    // Renewal rates that leave a store time for other work (docs/internals/large-clusters.md).
    const uint64_t rate = in_etcd ? 70 : 600, second = UINT64_C(1000000000);
    const uint64_t for_hosts = hosts * second / rate;
    if (for_hosts <= s->renew_ns && answer_ns <= settings_pace_ns(s) / 4)
        return false;
    *proposed = *s;
    proposed->renew_ns = roundup(MAX(MAX(for_hosts, 10 * answer_ns), s->renew_ns), second);
    proposed->deadline_ns = roundup(MAX(4 * proposed->renew_ns, s->deadline_ns), second);
    const uint64_t margin = MAX(proposed->deadline_ns / 4, 2 * s->stop_ns);
    proposed->lease_ns = roundup(MAX(proposed->deadline_ns + margin, s->lease_ns), second);
    return true;
}
