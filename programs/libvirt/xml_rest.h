// The one list of what a client's XML may have besides the nodes that a reader takes (xml_take.h).
#pragma once

#define SECURE_BOOT_IS_OFF "Secure Boot is disabled, so the guest's boot loader isn't verified"
#define NO_SECURE_BOOT                                                                             \
    "Secure Boot isn't supported: to boot without it, make <feature enabled='no' "                 \
    "name='secure-boot'/> the only entry under <os><firmware>"

enum xml_rest_class {
    // ferry does this anyway, or the element only groups others. Its attributes and children need
    // rules of their own. The other classes cover them.
    XML_IMPLIED,
    XML_DROPPED, // changes nothing for the guest but its speed
    XML_CHANGED, // the guest gets ferry's nearest counterpart, and the user gets a message
    XML_REFUSED, // as without a rule, but with advice
};

struct xml_rest_rule {
    enum xml_rest_class class;
    const char *path; // for xml_is_at(); NULL in the last rule, which matches any node
    // Optional conditions, each with the path and the patterns for xml_is().
    const char *when[2], *also[2];
    const char *text; // for a refusal, "REASON: REMEDY", or "REASON" if the remedy is removal
};

// The first rule that matches a node applies.
extern const struct xml_rest_rule xml_rest_rules[];
