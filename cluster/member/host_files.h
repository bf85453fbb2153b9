// Files that a host keeps beside the log: small ones in the data directory, and its certificate in
// "tls". Members and client hosts share this code.
#pragma once

#include <bsd/sys/queue.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/tls/tls.h"
#include "cluster/records/host_directory.h"

struct certificate_pair;
struct member_options;

// Writes a file in the directory "tls", which it creates if necessary (host_file_write()).
int member_write_tls_file(const char *directory, const char *name, const char *text,
                          struct error *err);
// Writes the host's key, its certificate `own` and the CA's certificate.
int member_write_host_tls(const char *directory, const char *ca, const char *own, const char *key,
                          struct error *err);
// Creates the host's key and a certificate signed by `ca`, and writes both with the CA's
// certificate and key.
int member_make_tls(const struct member_options *options, const struct certificate_pair *ca,
                    uint64_t member_id, struct error *err);

// Replaced credentials. They are kept because open sessions still point to them.
LIST_HEAD(retired_list, retired_credentials);
// Loads the certificate, key and CA of the options into *tls, and adds the old credentials to
// `retired`.
int member_tls_load(const struct member_options *options, struct tls_credentials **tls,
                    struct retired_list *retired, struct error *err);
void member_tls_free_retired(struct retired_list *retired);
