// Loads GnuTLS only when the first certificate is loaded. Loading and relocating GnuTLS with its
// dependencies (eight libraries) takes longer than all other work of `ferry run`, and most machines
// never use it.
//
// Include this instead of <gnutls/gnutls.h>. Calls look the same, but go through a table that
// gnutls_library_load() fills. No call can come earlier, because each use of TLS starts with
// loading certificates. A GnuTLS function that ferry did not use before must be added to the list
// below.
#pragma once

#include <gnutls/abstract.h>
#include <gnutls/crypto.h>
#include <gnutls/gnutls.h>
#include <gnutls/x509.h>

#include "base/library.h"

#define GNUTLS_LIBRARY_FUNCTIONS(X)                                                                \
    X(gnutls_alert_get)                                                                            \
    X(gnutls_alert_get_name)                                                                       \
    X(gnutls_alert_send_appropriate)                                                               \
    X(gnutls_certificate_allocate_credentials)                                                     \
    X(gnutls_certificate_free_credentials)                                                         \
    X(gnutls_certificate_server_set_request)                                                       \
    X(gnutls_certificate_set_x509_key_mem)                                                         \
    X(gnutls_certificate_set_x509_trust_mem)                                                       \
    X(gnutls_credentials_set)                                                                      \
    X(gnutls_deinit)                                                                               \
    X(gnutls_error_is_fatal)                                                                       \
    X(gnutls_fingerprint)                                                                          \
    X(gnutls_handshake)                                                                            \
    X(gnutls_hash)                                                                                 \
    X(gnutls_hash_deinit)                                                                          \
    X(gnutls_hash_init)                                                                            \
    X(gnutls_init)                                                                                 \
    X(gnutls_pem_base64_decode)                                                                    \
    X(gnutls_priority_deinit)                                                                      \
    X(gnutls_priority_init)                                                                        \
    X(gnutls_priority_set)                                                                         \
    X(gnutls_record_check_pending)                                                                 \
    X(gnutls_record_get_direction)                                                                 \
    X(gnutls_record_recv)                                                                          \
    X(gnutls_record_send)                                                                          \
    X(gnutls_session_get_verify_cert_status)                                                       \
    X(gnutls_session_set_verify_cert)                                                              \
    X(gnutls_server_name_set)                                                                      \
    X(gnutls_strerror)                                                                             \
    X(gnutls_certificate_get_peers)                                                                \
    X(gnutls_credentials_get)                                                                      \
    X(gnutls_session_get_ptr)                                                                      \
    X(gnutls_session_set_ptr)                                                                      \
    X(gnutls_session_set_verify_function)                                                          \
    X(gnutls_alpn_get_selected_protocol)                                                           \
    X(gnutls_alpn_set_protocols)                                                                   \
    X(gnutls_certificate_verify_peers)                                                             \
    X(gnutls_session_set_verify_cert2)                                                             \
    X(gnutls_x509_crt_deinit)                                                                      \
    X(gnutls_x509_crt_get_activation_time)                                                         \
    X(gnutls_x509_crt_get_dn_by_oid)                                                               \
    X(gnutls_x509_crt_get_expiration_time)                                                         \
    X(gnutls_x509_crt_get_fingerprint)                                                             \
    X(gnutls_x509_crt_get_key_purpose_oid)                                                         \
    X(gnutls_x509_crt_import)                                                                      \
    X(gnutls_x509_crt_init)                                                                        \
    X(gnutls_certificate_get_x509_key)                                                             \
    X(gnutls_certificate_set_flags)                                                                \
    X(gnutls_certificate_set_key)                                                                  \
    X(gnutls_pcert_deinit)                                                                         \
    X(gnutls_pcert_list_import_x509_raw)                                                           \
    X(gnutls_privkey_deinit)                                                                       \
    X(gnutls_privkey_import_ext4)                                                                  \
    X(gnutls_privkey_import_x509)                                                                  \
    X(gnutls_privkey_init)                                                                         \
    X(gnutls_privkey_sign_hash2)                                                                   \
    X(gnutls_privkey_sign_data2)                                                                   \
    X(gnutls_pubkey_get_pk_algorithm)                                                              \
    X(gnutls_sign_supports_pk_algorithm)                                                           \
    X(gnutls_x509_privkey_deinit)                                                                  \
    X(gnutls_transport_set_errno)                                                                  \
    X(gnutls_transport_set_int2)                                                                   \
    X(gnutls_transport_set_ptr)                                                                    \
    X(gnutls_transport_set_pull_function)                                                          \
    X(gnutls_transport_set_pull_timeout_function)                                                  \
    X(gnutls_certificate_set_x509_key_file)                                                        \
    X(gnutls_certificate_set_x509_system_trust)                                                    \
    X(gnutls_certificate_set_x509_trust_file)                                                      \
    X(gnutls_priority_set_direct)                                                                  \
    X(gnutls_psk_allocate_client_credentials)                                                      \
    X(gnutls_psk_free_client_credentials)                                                          \
    X(gnutls_psk_allocate_server_credentials)                                                      \
    X(gnutls_psk_free_server_credentials)                                                          \
    X(gnutls_psk_set_server_credentials_function)                                                  \
    X(gnutls_psk_set_client_credentials)                                                           \
    X(gnutls_transport_set_push_function)                                                          \
    X(gnutls_load_file)                                                                            \
    X(gnutls_pubkey_deinit)                                                                        \
    X(gnutls_pubkey_import_x509_crq)                                                               \
    X(gnutls_pubkey_init)                                                                          \
    X(gnutls_rnd)                                                                                  \
    X(gnutls_x509_crq_deinit)                                                                      \
    X(gnutls_x509_crq_export2)                                                                     \
    X(gnutls_x509_crq_import)                                                                      \
    X(gnutls_x509_crq_init)                                                                        \
    X(gnutls_x509_crq_set_dn_by_oid)                                                               \
    X(gnutls_x509_crq_set_key)                                                                     \
    X(gnutls_x509_crq_set_version)                                                                 \
    X(gnutls_x509_crq_sign2)                                                                       \
    X(gnutls_x509_crq_verify)                                                                      \
    X(gnutls_x509_crt_export2)                                                                     \
    X(gnutls_x509_crt_get_key_id)                                                                  \
    X(gnutls_x509_crt_get_subject_key_id)                                                          \
    X(gnutls_x509_crt_set_activation_time)                                                         \
    X(gnutls_x509_crt_set_authority_key_id)                                                        \
    X(gnutls_x509_crt_set_basic_constraints)                                                       \
    X(gnutls_x509_crt_set_dn_by_oid)                                                               \
    X(gnutls_x509_crt_set_expiration_time)                                                         \
    X(gnutls_x509_crt_set_key)                                                                     \
    X(gnutls_x509_crt_set_key_purpose_oid)                                                         \
    X(gnutls_x509_crt_set_key_usage)                                                               \
    X(gnutls_x509_crt_set_pubkey)                                                                  \
    X(gnutls_x509_crt_set_serial)                                                                  \
    X(gnutls_x509_crt_set_subject_alt_name)                                                        \
    X(gnutls_x509_crt_set_subject_key_id)                                                          \
    X(gnutls_x509_crt_set_version)                                                                 \
    X(gnutls_x509_crt_sign2)                                                                       \
    X(gnutls_x509_crt_verify)                                                                      \
    X(gnutls_x509_privkey_export2_pkcs8)                                                           \
    X(gnutls_x509_privkey_export_ecc_raw)                                                          \
    X(gnutls_x509_privkey_generate)                                                                \
    X(gnutls_x509_privkey_get_key_id)                                                              \
    X(gnutls_x509_privkey_import)                                                                  \
    X(gnutls_x509_privkey_init)

struct gnutls_library {
    GNUTLS_LIBRARY_FUNCTIONS(LIBRARY_MEMBER)
};

// Written once, by the first call of gnutls_library_load(). Read-only afterwards.
extern struct gnutls_library gnutls_library;

// Returns 0, or -ENOSYS with a message if this host has no GnuTLS. Any thread may call it, also
// repeatedly.
int gnutls_library_load(struct error *err);

#ifndef GNUTLS_LIBRARY_ITSELF
#define gnutls_alert_get              gnutls_library.gnutls_alert_get
#define gnutls_fingerprint            gnutls_library.gnutls_fingerprint
#define gnutls_pem_base64_decode      gnutls_library.gnutls_pem_base64_decode
#define gnutls_alert_get_name         gnutls_library.gnutls_alert_get_name
#define gnutls_alert_send_appropriate gnutls_library.gnutls_alert_send_appropriate
#define gnutls_certificate_allocate_credentials                                                    \
    gnutls_library.gnutls_certificate_allocate_credentials
#define gnutls_certificate_free_credentials   gnutls_library.gnutls_certificate_free_credentials
#define gnutls_certificate_server_set_request gnutls_library.gnutls_certificate_server_set_request
#define gnutls_certificate_set_x509_key_mem   gnutls_library.gnutls_certificate_set_x509_key_mem
#define gnutls_certificate_set_x509_trust_mem gnutls_library.gnutls_certificate_set_x509_trust_mem
#define gnutls_credentials_set                gnutls_library.gnutls_credentials_set
#define gnutls_deinit                         gnutls_library.gnutls_deinit
#define gnutls_error_is_fatal                 gnutls_library.gnutls_error_is_fatal
#define gnutls_handshake                      gnutls_library.gnutls_handshake
#define gnutls_hash                           gnutls_library.gnutls_hash
#define gnutls_hash_deinit                    gnutls_library.gnutls_hash_deinit
#define gnutls_hash_init                      gnutls_library.gnutls_hash_init
#define gnutls_init                           gnutls_library.gnutls_init
#define gnutls_priority_deinit                gnutls_library.gnutls_priority_deinit
#define gnutls_priority_init                  gnutls_library.gnutls_priority_init
#define gnutls_priority_set                   gnutls_library.gnutls_priority_set
#define gnutls_record_check_pending           gnutls_library.gnutls_record_check_pending
#define gnutls_record_get_direction           gnutls_library.gnutls_record_get_direction
#define gnutls_record_recv                    gnutls_library.gnutls_record_recv
#define gnutls_record_send                    gnutls_library.gnutls_record_send
#define gnutls_session_get_verify_cert_status gnutls_library.gnutls_session_get_verify_cert_status
#define gnutls_session_set_verify_cert        gnutls_library.gnutls_session_set_verify_cert
#define gnutls_server_name_set                gnutls_library.gnutls_server_name_set
#define gnutls_strerror                       gnutls_library.gnutls_strerror
#define gnutls_certificate_get_peers          gnutls_library.gnutls_certificate_get_peers
#define gnutls_credentials_get                gnutls_library.gnutls_credentials_get
#define gnutls_session_get_ptr                gnutls_library.gnutls_session_get_ptr
#define gnutls_session_set_ptr                gnutls_library.gnutls_session_set_ptr
#define gnutls_session_set_verify_function    gnutls_library.gnutls_session_set_verify_function
#define gnutls_transport_set_errno            gnutls_library.gnutls_transport_set_errno
#define gnutls_transport_set_int2             gnutls_library.gnutls_transport_set_int2
#define gnutls_transport_set_ptr              gnutls_library.gnutls_transport_set_ptr
#define gnutls_transport_set_pull_function    gnutls_library.gnutls_transport_set_pull_function
#define gnutls_transport_set_pull_timeout_function                                                 \
    gnutls_library.gnutls_transport_set_pull_timeout_function
#define gnutls_certificate_set_x509_key_file gnutls_library.gnutls_certificate_set_x509_key_file
#define gnutls_certificate_set_x509_system_trust                                                   \
    gnutls_library.gnutls_certificate_set_x509_system_trust
#define gnutls_certificate_set_x509_trust_file gnutls_library.gnutls_certificate_set_x509_trust_file
#define gnutls_priority_set_direct             gnutls_library.gnutls_priority_set_direct
#define gnutls_psk_allocate_client_credentials gnutls_library.gnutls_psk_allocate_client_credentials
#define gnutls_psk_free_client_credentials     gnutls_library.gnutls_psk_free_client_credentials
#define gnutls_psk_set_client_credentials      gnutls_library.gnutls_psk_set_client_credentials
#define gnutls_transport_set_push_function     gnutls_library.gnutls_transport_set_push_function
#define gnutls_alpn_get_selected_protocol      gnutls_library.gnutls_alpn_get_selected_protocol
#define gnutls_alpn_set_protocols              gnutls_library.gnutls_alpn_set_protocols
#define gnutls_certificate_verify_peers        gnutls_library.gnutls_certificate_verify_peers
#define gnutls_session_set_verify_cert2        gnutls_library.gnutls_session_set_verify_cert2
#define gnutls_x509_crt_deinit                 gnutls_library.gnutls_x509_crt_deinit
#define gnutls_x509_crt_get_activation_time    gnutls_library.gnutls_x509_crt_get_activation_time
#define gnutls_x509_crt_get_dn_by_oid          gnutls_library.gnutls_x509_crt_get_dn_by_oid
#define gnutls_x509_crt_get_expiration_time    gnutls_library.gnutls_x509_crt_get_expiration_time
#define gnutls_x509_crt_get_fingerprint        gnutls_library.gnutls_x509_crt_get_fingerprint
#define gnutls_x509_crt_get_key_purpose_oid    gnutls_library.gnutls_x509_crt_get_key_purpose_oid
#define gnutls_x509_crt_import                 gnutls_library.gnutls_x509_crt_import
#define gnutls_x509_crt_init                   gnutls_library.gnutls_x509_crt_init
#define gnutls_certificate_get_x509_key        gnutls_library.gnutls_certificate_get_x509_key
#define gnutls_certificate_set_flags           gnutls_library.gnutls_certificate_set_flags
#define gnutls_certificate_set_key             gnutls_library.gnutls_certificate_set_key
#define gnutls_pcert_deinit                    gnutls_library.gnutls_pcert_deinit
#define gnutls_pcert_list_import_x509_raw      gnutls_library.gnutls_pcert_list_import_x509_raw
#define gnutls_privkey_deinit                  gnutls_library.gnutls_privkey_deinit
#define gnutls_privkey_import_ext4             gnutls_library.gnutls_privkey_import_ext4
#define gnutls_privkey_import_x509             gnutls_library.gnutls_privkey_import_x509
#define gnutls_privkey_init                    gnutls_library.gnutls_privkey_init
#define gnutls_privkey_sign_hash2              gnutls_library.gnutls_privkey_sign_hash2
#define gnutls_privkey_sign_data2              gnutls_library.gnutls_privkey_sign_data2
#define gnutls_pubkey_get_pk_algorithm         gnutls_library.gnutls_pubkey_get_pk_algorithm
#define gnutls_sign_supports_pk_algorithm      gnutls_library.gnutls_sign_supports_pk_algorithm
#define gnutls_x509_privkey_deinit             gnutls_library.gnutls_x509_privkey_deinit
#define gnutls_load_file                       gnutls_library.gnutls_load_file
#define gnutls_pubkey_deinit                   gnutls_library.gnutls_pubkey_deinit
#define gnutls_pubkey_import_x509_crq          gnutls_library.gnutls_pubkey_import_x509_crq
#define gnutls_pubkey_init                     gnutls_library.gnutls_pubkey_init
#define gnutls_rnd                             gnutls_library.gnutls_rnd
#define gnutls_x509_crq_deinit                 gnutls_library.gnutls_x509_crq_deinit
#define gnutls_x509_crq_export2                gnutls_library.gnutls_x509_crq_export2
#define gnutls_x509_crq_import                 gnutls_library.gnutls_x509_crq_import
#define gnutls_x509_crq_init                   gnutls_library.gnutls_x509_crq_init
#define gnutls_x509_crq_set_dn_by_oid          gnutls_library.gnutls_x509_crq_set_dn_by_oid
#define gnutls_x509_crq_set_key                gnutls_library.gnutls_x509_crq_set_key
#define gnutls_x509_crq_set_version            gnutls_library.gnutls_x509_crq_set_version
#define gnutls_x509_crq_sign2                  gnutls_library.gnutls_x509_crq_sign2
#define gnutls_x509_crq_verify                 gnutls_library.gnutls_x509_crq_verify
#define gnutls_x509_crt_export2                gnutls_library.gnutls_x509_crt_export2
#define gnutls_x509_crt_get_key_id             gnutls_library.gnutls_x509_crt_get_key_id
#define gnutls_x509_crt_get_subject_key_id     gnutls_library.gnutls_x509_crt_get_subject_key_id
#define gnutls_x509_crt_set_activation_time    gnutls_library.gnutls_x509_crt_set_activation_time
#define gnutls_x509_crt_set_authority_key_id   gnutls_library.gnutls_x509_crt_set_authority_key_id
#define gnutls_x509_crt_set_basic_constraints  gnutls_library.gnutls_x509_crt_set_basic_constraints
#define gnutls_x509_crt_set_dn_by_oid          gnutls_library.gnutls_x509_crt_set_dn_by_oid
#define gnutls_x509_crt_set_expiration_time    gnutls_library.gnutls_x509_crt_set_expiration_time
#define gnutls_x509_crt_set_key                gnutls_library.gnutls_x509_crt_set_key
#define gnutls_x509_crt_set_key_purpose_oid    gnutls_library.gnutls_x509_crt_set_key_purpose_oid
#define gnutls_x509_crt_set_key_usage          gnutls_library.gnutls_x509_crt_set_key_usage
#define gnutls_x509_crt_set_pubkey             gnutls_library.gnutls_x509_crt_set_pubkey
#define gnutls_x509_crt_set_serial             gnutls_library.gnutls_x509_crt_set_serial
#define gnutls_x509_crt_set_subject_alt_name   gnutls_library.gnutls_x509_crt_set_subject_alt_name
#define gnutls_x509_crt_set_subject_key_id     gnutls_library.gnutls_x509_crt_set_subject_key_id
#define gnutls_x509_crt_set_version            gnutls_library.gnutls_x509_crt_set_version
#define gnutls_x509_crt_sign2                  gnutls_library.gnutls_x509_crt_sign2
#define gnutls_x509_crt_verify                 gnutls_library.gnutls_x509_crt_verify
#define gnutls_x509_privkey_export2_pkcs8      gnutls_library.gnutls_x509_privkey_export2_pkcs8
#define gnutls_x509_privkey_export_ecc_raw     gnutls_library.gnutls_x509_privkey_export_ecc_raw
#define gnutls_x509_privkey_generate           gnutls_library.gnutls_x509_privkey_generate
#define gnutls_x509_privkey_get_key_id         gnutls_library.gnutls_x509_privkey_get_key_id
#define gnutls_x509_privkey_import             gnutls_library.gnutls_x509_privkey_import
#define gnutls_x509_privkey_init               gnutls_library.gnutls_x509_privkey_init
#define gnutls_psk_allocate_server_credentials gnutls_library.gnutls_psk_allocate_server_credentials
#define gnutls_psk_free_server_credentials     gnutls_library.gnutls_psk_free_server_credentials
#define gnutls_psk_set_server_credentials_function                                                 \
    gnutls_library.gnutls_psk_set_server_credentials_function
#endif
