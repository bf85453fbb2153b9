// How a trial start (machine_trial.h) and the target of a planned migration open NICs and
// sockets. They call the functions of a start, but leave out the ports, taps and sockets that the
// predecessor holds, and connect nothing to a network.
//
// Functions return 0 or -errno with a message.
#pragma once

#include "host/machines/machine_trial.h"
#include "vmm/machine.h"

// Fails if two devices need the same port or socket. A trial keeps neither, so trying can't show
// that.
int trial_check_distinct(const struct machine_config *config, struct error *err);
// Tries the ports that a NIC publishes, and names all that fail. Unless `free_forwards` is NULL,
// it returns the entries of net->forwards that were free, or NULL. The caller frees that list.
int trial_try_ports(const struct machine_trial *trial, const struct net_config *net,
                    char **free_forwards, struct error *err);
// Opens the NIC with this index of trial->config, connected as `net` says. Returns 1, and opens
// nothing, if the predecessor has its tap. On failure nothing stays open.
int trial_open_nic(const struct machine_trial *trial, unsigned index, const struct net_config *net,
                   int fds[MACHINE_NET_QUEUES_LIMIT], struct net_facts *facts, struct error *err);
void trial_close_nic(int fds[MACHINE_NET_QUEUES_LIMIT]);
// Tries whether a socket can be created at `path`.
int trial_try_socket(const struct machine_trial *trial, const char *path, struct error *err);
// The same, but returns a listening socket at another address, or -errno with a message.
int trial_listen(const struct machine_trial *trial, const char *path, struct error *err);
