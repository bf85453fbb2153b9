// The connections of host/machines/screen_client.h, for a machine on any host. The link must stay
// open while the socket is used, but it takes no further calls.
#pragma once

#include "programs/ferry/access/machine_link.h"

int screen_link_picture(struct machine_link *link, struct error *err);
int screen_link_vnc(struct machine_link *link, struct error *err);
