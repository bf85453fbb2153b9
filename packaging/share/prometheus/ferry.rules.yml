# Alerting rules for a ferry cluster, based on ferryd's metrics (see docs/guide/monitoring.md).
#
# Every ferryd reports on all hosts and machines, so the rules take the maximum across instances.
# This keeps an isolated ferryd from triggering alerts about the hosts it can't reach.
groups:
  - name: ferry
    rules:
      - alert: FerryHostLost
        expr: max by (host) (ferry_host_up) == 0 unless max by (host) (ferry_host_silent) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Host {{ $labels.host }} is down
          description: >-
            Its machines will restart on other hosts, except those without a deadline. If the host won't
            be coming back, run: ferry cluster remove {{ $labels.host }}

      - alert: FerryHostSilent
        expr: max by (host) (ferry_host_silent) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Host {{ $labels.host }} has stopped renewing its lease
          description: >-
            Its machines are in an unknown state and won't fail over to another host.
            For next steps, run: ferry cluster status

      - alert: FerryHostDegraded
        expr: min by (host) (ferry_host_degraded) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Host {{ $labels.host }} is degraded
          description: >-
            One of the host's pools is failing, or its disk is full.
            For details, run: ferry cluster hosts

      - alert: FerryHostUnmanaged
        expr: min by (host) (ferry_host_unmanaged) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: ferryd on host {{ $labels.host }} is down or unresponsive
          description: The host's machines are still running but can't be managed. Restart ferryd on that host.

      - alert: FerryNoMajority
        expr: max(ferry_store_reachable) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: The cluster has lost quorum
          description: >-
            No host can reach the cluster store, so no changes can be made. Machines with a deadline keep
            running only while all hosts can reach each other. Bring the failed voters back online.
            To list them, run: ferry cluster status

      - alert: FerrySilent
        expr: absent(ferry_store_reachable)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No ferryd instance is reporting metrics
          description: >-
            Either all cluster hosts are down, or Prometheus can't reach them. No other cluster alerts
            can fire until this is resolved.

      - alert: FerryHostCutOff
        expr: ferry_store_reachable == 0 and on () max(ferry_store_reachable) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Host {{ $labels.instance }} can't reach the cluster store
          description: The store is reachable from other hosts. Check this host's network and its ferryd log.

      - alert: FerryMachineFails
        expr: max by (machine) (ferry_machine_failures) >= 4
        labels:
          severity: warning
        annotations:
          summary: Machine {{ $labels.machine }} keeps failing
          description: >-
            The machine has failed {{ $value }} times in a row.
            For details, run: ferry vm show {{ $labels.machine }}

      - alert: FerryMachineWaits
        expr: >-
          max by (machine) (ferry_machine_desired_running) == 1
          and max by (machine) (ferry_machine_running) == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Machine {{ $labels.machine }} should be running but isn't
          description: >-
            To see why no host is eligible, run: ferry vm explain {{ $labels.machine }}

      - alert: FerryStuck
        expr: max by (kind, name) (ferry_verdict{verdict=~"stuck|unknown"}) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The {{ $labels.kind }} {{ $labels.name }} is stuck or in an unknown state
          description: >-
            For details, run: ferry cluster status

      - alert: FerryNoRoom
        expr: max by (host) (ferry_host_loss_unplaced_machines) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Not enough failover capacity for host {{ $labels.host }}
          description: >-
            If this host fails, {{ $value }} of its machines can't be restarted elsewhere.
            To see which ones and why, run: ferry cluster status

      - alert: FerryReplicaBehind
        expr: max by (machine) (ferry_replica_current) == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The replica of machine {{ $labels.machine }} is behind
          description: >-
            The machine can't fail over automatically until its replica catches up.
            For the lag and the reason, run: ferry info {{ $labels.machine }}

      - alert: FerryHostOverloaded
        expr: max by (host) (ferry_host_overloaded) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Host {{ $labels.host }} is overloaded
          description: >-
            Guests are waiting for CPU time or memory. To see which machines can be migrated, or why
            none can, run: ferry cluster balance

      - alert: FerryCertificateExpires
        expr: ferry_certificate_end_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: The {{ $labels.certificate }} certificate on {{ $labels.instance }} expires soon
          description: >-
            The certificate expires in {{ $value | humanizeDuration }}. ferryd normally renews host
            certificates issued by the cluster, so check its log to see why it hasn't.

      - alert: FerryStoreNearlyFull
        expr: ferry_store_bytes > 0.8 * ferry_store_limit_bytes
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The cluster store on {{ $labels.instance }} is nearly full
          description: >-
            Once full, the store only accepts deletions. Retain less history (ferryd --history) or raise
            the limit (ferryd --memory).

      - alert: FerryNoBackup
        expr: time() - max(max_over_time(ferry_store_copied_timestamp_seconds[8d])) > 7 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The cluster hasn't been backed up in a week
          description: >-
            To create a backup, run: ferry cluster backup FILE

      - alert: FerryBackupOverdue
        expr: max by (machine, repository) (ferry_backup_due) == 1
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: The scheduled backup of {{ $labels.machine }} is six hours overdue
          description: >-
            The backup is missing from {{ $labels.repository }}.
            To see why it failed, run: ferry backup schedule ls

      - alert: FerryClockWrong
        expr: ferry_clock_difference_seconds > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Clock skew detected on {{ $labels.instance }}
          description: >-
            The clock differs from most other hosts by {{ $value | humanizeDuration }}, which affects
            certificate validation and event timestamps.
