#include "vmm/cpu/features/cpu_profile.h"

#include <string.h>

#include "base/tsc.h"

enum cpu_fit cpu_profile_compare(const struct cpu_profile *guest, const struct cpu_profile *host)
{
    if (*guest->vendor && *host->vendor && strcmp(guest->vendor, host->vendor) != 0)
        return CPU_OTHER_VENDOR;
    uint64_t missing = 0;
    for (size_t i = 0; i < CPU_WORDS; i++)
        missing |= guest->features.words[i] & ~host->features.words[i];
    if (missing)
        return CPU_LACKS_FEATURE;
    if (host->address_bits && guest->address_bits > host->address_bits)
        return CPU_NARROW_ADDRESSES;
    if (guest->tsc_khz && host->tsc_khz && !tsc_frequencies_match(guest->tsc_khz, host->tsc_khz))
        return CPU_OTHER_FREQUENCY;
    return CPU_FITS;
}

const struct cpu_feature *cpu_profile_missing_feature(const struct cpu_profile *guest,
                                                      const struct cpu_profile *host)
{
    for (const struct cpu_feature *f = cpu_features; *f->name; f++)
        if (cpu_feature_is_in(f, &guest->features) && !cpu_feature_is_in(f, &host->features))
            return f;
    return NULL;
}
