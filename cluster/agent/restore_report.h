// The agent's duties in a restored cluster (cluster/records/restored.h). It reports for each host
// identity that this computer has had, and asks other clusters for machines that have left. At all
// other times it updates the note that it will need for this (identity_note.h).
#pragma once

#include "cluster/records/records.h"

struct agent_driver;

// Initialize with zeros. Only the agent's thread uses it.
struct restore_report {
    uint32_t note_checksum;
    bool has_named_clusters;       // the clusters configured on this host are recorded
    uint64_t ask_at;               // when other clusters may be asked again (CLOCK_BOOTTIME)
    unsigned attempts;             // attempts to query the other clusters
    char logged[RECORD_TEXT_SIZE]; // the last problem that was logged
};

// Call it in each poll, after the steps of all machines. In a held cluster, it may wait some
// seconds for another cluster.
void restore_report_poll(struct agent_driver *driver);
