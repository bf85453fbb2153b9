// The agent's part in a restored cluster (cluster/records/restored.h). It reports for the hosts
// that this computer was, and asks other clusters for machines that have left. At all other times
// it keeps the note up to date that it will need for that (identity_note.h).
#pragma once

#include "cluster/records/records.h"

struct agent_driver;

// All zero at first. Only the agent's thread uses it.
struct restore_report {
    uint32_t note_checksum;
    bool has_named_clusters;       // those in this host's present directory
    uint64_t ask_at;               // when other clusters may be asked again (CLOCK_BOOTTIME)
    unsigned attempts;             // to ask them
    char logged[RECORD_TEXT_SIZE]; // the last obstacle
};

// Call it in each poll, after the steps of all machines. In a held cluster, it may wait some
// seconds for another cluster.
void restore_report_poll(struct agent_driver *driver);
