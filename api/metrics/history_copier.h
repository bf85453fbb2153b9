// Copies of the graphs of other hosts and their machines, so that they survive the loss of a host.
//
// Each host has one copier: another host with a member of the store. Once in each step of the
// history, a copier asks its hosts for their newest samples. Nothing is written to the store.
#pragma once

#include "api/api.h"

struct history_copier;

// `api` must listen at its socket, and outlive the copier. Returns 0 or -errno with a message.
int history_copier_start(struct history_copier **copier, const struct api *api, struct error *err);
// Ends the thread, and frees the copier. NULL is allowed.
void history_copier_stop(struct history_copier *copier);
// Whether a host may have copies.
bool history_copier_runs_on(const struct host_entry *host);
