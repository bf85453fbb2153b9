#include "base/library.h"

#include <capstone/capstone.h>
#include <dlfcn.h>
#include <stdatomic.h>
#include <string.h>

#define LIBRARY_QUOTE(text)     #text
#define LIBRARY_VERSION(number) LIBRARY_QUOTE(number)

static const struct library_entry {
    const char *file;
    const char *package; // Debian's
    const char *need;    // the beginning of the message if the library is missing
    const char *other_file;
    // Sandboxed threads ask for the library again. They may not open files, so a failure is final.
    bool is_tried_once;
} libraries[LIBRARY_COUNT] = {
    [LIBRARY_ARCHIVE] = {"libarchive.so.13", "libarchive13", .need = "archive support requires"},
    // The layout of cs_insn differs between versions, so only that of the header will do.
    [LIBRARY_CAPSTONE] = {"libcapstone.so." LIBRARY_VERSION(CS_API_MAJOR),
                          "libcapstone" LIBRARY_VERSION(CS_API_MAJOR),
                          .need = "disassembly requires"},
    // Debian builds libcurl with GnuTLS, which ferry uses too, and with OpenSSL.
    [LIBRARY_CURL] = {"libcurl-gnutls.so.4", "libcurl3-gnutls", .need = "HTTP requests require",
                      .other_file = "libcurl.so.4"},
    [LIBRARY_EXPAT] = {"libexpat.so.1", "libexpat1", .need = "XML parsing requires"},
    [LIBRARY_GCRYPT] = {"libgcrypt.so.20", "libgcrypt20", .need = "backups require"},
    [LIBRARY_GNUTLS] = {"libgnutls.so.30", "libgnutls30", .need = "TLS requires",
                        .is_tried_once = true},
    [LIBRARY_NBD] = {"libnbd.so.0", "libnbd0", .need = "NBD disks require", .is_tried_once = true},
    [LIBRARY_PNG] = {"libpng16.so.16", "libpng16-16", .need = "PNG support requires"},
    [LIBRARY_RBD] = {"librbd.so.1", "librbd1", .need = "Ceph disks require"},
    [LIBRARY_SANLOCK] = {"libsanlock_client.so.1", "sanlock", .need = "shared disks require"},
    [LIBRARY_SLIRP] = {"libslirp.so.0", "libslirp0", .need = "--net user requires"},
    [LIBRARY_VNC] = {"libvncserver.so.1", "libvncserver1", .need = "VNC requires"},
    [LIBRARY_ZSTD] = {"libzstd.so.1", "libzstd1", .need = "compression requires",
                      .is_tried_once = true},
};

// There is no lock, which a fork() could copy while it is held. Threads that load a library at the
// same time get the same handle, and the same functions.
static void *_Atomic handles[LIBRARY_COUNT];
static atomic_bool stays_missing[LIBRARY_COUNT];

static void *library_open(enum library library)
{
    const struct library_entry *entry = &libraries[library];
    void *handle = handles[library];
    if (handle || stays_missing[library])
        return handle;
    handle = dlopen(entry->file, RTLD_NOW | RTLD_LOCAL);
    if (!handle && entry->other_file)
        handle = dlopen(entry->other_file, RTLD_NOW | RTLD_LOCAL);
    if (handle)
        handles[library] = handle;
    else
        stays_missing[library] = entry->is_tried_once;
    return handle;
}

int library_load(enum library library, const char *names, void *functions, struct error *err)
{
    const struct library_entry *entry = &libraries[library];
    void *handle = library_open(library);
    if (!handle)
        return error_set(err, ENOSYS,
                         "%s %s, which failed to load. On Debian, run: apt-get install %s",
                         entry->need, entry->file, entry->package);
    void *_Atomic *member = functions;
    for (const char *name = names; *name; name += strlen(name) + 1, member++) {
        if (*member)
            continue;
        void *function = dlsym(handle, name), *unset = NULL;
        if (!function)
            return error_set(err, ENOSYS,
                             "%s a newer %s that provides %s(). Upgrade the %s package",
                             entry->need, entry->file, name, entry->package);
        // Each member is written only once, because other threads may already call through it.
        atomic_compare_exchange_strong(member, &unset, function);
    }
    return 0;
}
