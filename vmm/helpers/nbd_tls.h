// TLS to NBD servers (the NBD protocol's STARTTLS). The helper process of the disk has the keys and
// encrypts. The machine speaks plain NBD with it, over a socket pair. So the machine, whose guest
// is not trusted, never has the keys, and needs no files for a new connection.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "devices/block/block_nbd.h"

struct nbd_tls;

// Starts TLS on a connection that doesn't block and from which nothing was read. Reads the files
// that `endpoint` names. On success, *machine returns the machine's end, and `fd` belongs to *tls.
// Otherwise returns -errno with a message, and `fd` is closed.
int nbd_tls_start(struct nbd_tls **tls, int fd, const struct block_nbd_endpoint *endpoint,
                  int *machine, struct error *err);
// Passes data on until one side closes its connection, or `control` is closed. Then frees *tls.
void nbd_tls_run(struct nbd_tls *tls, int control);
