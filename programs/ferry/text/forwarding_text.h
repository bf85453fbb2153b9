// What commands say about the forwarding to machines that have migrated
// (host/machines/forwarding.h). `directory` is the path of an open runtime directory.
#pragma once

#include <jansson.h>

enum { FORWARDING_TEXT_SIZE = 300 };

// Describes what the NICs of forwarding_list() carry: "2 connections, tcp=8080:80". Returns `out`.
const char *forwarding_text_format(const json_t *nics, char out[FORWARDING_TEXT_SIZE]);
// Prints a note if fewer hosts forward to the machine than the `before` that
// forwarding_count_former_hosts() has returned earlier.
void forwarding_text_note_loss(const char *directory, const char *name, unsigned before);
// Ends the forwarding of former hosts to a machine that a user has stopped, with a note.
void forwarding_text_dismiss(const char *directory, const char *name);
