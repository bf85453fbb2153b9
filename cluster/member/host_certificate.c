// This is a separate file, because only ferryd makes certificates (cluster/member/subject.h).
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/tls/certificates.h"
#include "cluster/member/host_files.h"
#include "cluster/member/member.h"

int member_make_tls(const struct member_options *options, const struct certificate_pair *ca,
                    uint64_t member_id, struct error *err)
{
    char id[17];
    snprintf(id, sizeof(id), "%016" PRIx64, member_id);
    const struct certificate_subject subject = {
        .name = options->name, .id = id, .seconds = options->certificate_seconds};
    struct certificate_pair request = {0};
    char *own = NULL;
    int r = certificate_make_request(options->name, &request, err);
    if (!r)
        r = certificate_sign(ca, request.certificate, &subject, &own, err);
    if (!r)
        r = member_write_host_tls(options->directory, ca->certificate, own, request.key, err);
    if (!r)
        r = member_write_tls_file(options->directory, "ca.key", ca->key, err);
    certificate_pair_free(&request);
    free(own);
    return r;
}
