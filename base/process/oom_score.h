// Makes this process the OOM killer's first choice for a while.
#pragma once

struct oom_score {
    int fd;         // /proc/self/oom_score_adj, or -1
    char usual[16]; // its text before it was raised
};

// Call it before the sandbox closes. If it fails, the other functions do nothing.
void oom_score_open(struct oom_score *score);
// Children inherit the score, so start them first. Give up CAP_SYS_RESOURCE first, too, or keep it
// to the end: a write with that capability also sets the lowest score that is allowed without it.
void oom_score_raise(const struct oom_score *score);
// Sets the usual score, and closes the file. Returns 0 or -errno.
int oom_score_restore(struct oom_score *score);
