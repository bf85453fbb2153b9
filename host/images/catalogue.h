// The catalog says where distributions publish their cloud images, and how to verify them. ferry
// has a built-in catalog (host/images/catalogue.json). Files in /etc/ferry/images.d and
// ~/.config/ferry/images.d add entries, replace fields of entries, and name mirrors.
// docs/guide/images.md describes the format.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>

#include "base/error.h"
#include "host/images/image_store.h"

struct catalogue {
    json_t *images;  // entries by name
    json_t *mirrors; // URL prefixes and their replacements
    // Messages and records show addresses. So the logins are taken out of them, and kept here:
    // "USER:PASSWORD" for each directory, such as "https://example.org/images/".
    json_t *logins;
};

// Loads ferry's catalog and the files of this host and user. Returns 0, or -errno with a message
// that names the file.
int catalogue_load(struct catalogue *catalogue, struct error *err);
void catalogue_free(struct catalogue *catalogue);
#define auto_catalogue __attribute__((cleanup(catalogue_free)))
// Adds the entries of one file. `origin` names it in messages.
int catalogue_add(struct catalogue *catalogue, const char *text, size_t length, const char *origin,
                  struct error *err);

enum { KEYS_LIMIT = 8 };

// An image as it is published. Pointers belong to the catalog.
struct published_image {
    const char *name; // "debian:12"
    char distribution[IMAGE_NAME_SIZE];
    const char *user;
    char url[ADDRESS_SIZE];
    char checksum[CHECKSUM_SIZE];       // "sha512:..." if the catalog contains the checksum, or ""
    char checksums[ADDRESS_SIZE];       // the file with the checksum, or ""
    char signature[ADDRESS_SIZE];       // the file with its signature, or ""
    bool is_signed;                     // the checksums have a detached or inline signature
    char image_signature[ADDRESS_SIZE]; // the file with a signature of the image itself, or ""
    unsigned cpu_level;                 // the system needs x86-64-vN; 0: any processor
    const char *keys[KEYS_LIMIT];       // names of ferry's keys, or absolute paths
    const json_t *logins;               // as in struct catalogue; may be NULL
    const char *key_help;               // where to get the key; may be NULL
    bool http;                          // URLs may start with http://
    enum firmware firmware;             // the preferred one, or FIRMWARE_NONE
};

// Finds an entry by its name or by one of its aliases. Returns 0, -ENOENT, or -EINVAL if the entry
// is wrong. Errors have a message.
int catalogue_find(const struct catalogue *catalogue, const char *reference,
                   struct published_image *image, struct error *err);
// Finds the name that the catalog has for a reference: "debian:bookworm" is "debian:12". `name`
// has IMAGE_NAME_SIZE bytes. Returns 1, 0 if there is none, or -errno with a message if the
// catalog can't be read.
int catalogue_find_name(const char *reference, char *name, struct error *err);
// Replaces the prefix of a URL if there is a mirror for it. `out` has ADDRESS_SIZE bytes. Returns 0
// or -ENAMETOOLONG.
int catalogue_find_mirror(const struct catalogue *catalogue, const char *url, char *out);

// Returns "USER:PASSWORD" of the deepest directory that contains the address, or NULL.
const char *catalogue_find_login(const struct published_image *image, const char *url);

// The catalog and the keys that are built into the program (catalogue_data.c). A key is ASCII
// armored.
const char *catalogue_text(size_t *length);
const char *catalogue_key(const char *name, size_t *length);
