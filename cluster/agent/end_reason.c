#include "cluster/agent/end_reason.h"

#include <stdio.h>
#include <string.h>

void end_reason_describe(char reason[RECORD_TEXT_SIZE], enum local_end end, bool requested)
{
    static const char *const texts[][2] = {{"power-off", "the guest switched itself off"},
                                           {"reboot", "the guest stopped it with a reset"},
                                           {"exit", "the guest ended it"}};
    const char *text = !requested         ? NULL
                       : end == END_CLEAN ? "it was shut down on request"
                                          : "it was switched off on request";
    for (int i = 0; i < 3 && !text; i++)
        if (strcmp(reason, texts[i][0]) == 0)
            text = texts[i][1];
    if (text)
        snprintf(reason, RECORD_TEXT_SIZE, "%s", text);
}
