# Alerts for a cluster of ferry, from the metrics of ferryd (docs/guide/monitoring.md).
#
# Each ferryd reports all hosts and machines. So the rules take the largest value of all ferryds:
# one that has lost the others doesn't cause an alert about them.
groups:
  - name: ferry
    rules:
      - alert: FerryHostLost
        expr: max by (host) (ferry_host_up) == 0 unless max by (host) (ferry_host_silent) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Host {{ $labels.host }} is lost
          description: >-
            Its machines start on other hosts, except those without a deadline. If it never comes
            back: ferry cluster remove {{ $labels.host }}

      - alert: FerryHostSilent
        expr: max by (host) (ferry_host_silent) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Host {{ $labels.host }} doesn't renew its lease
          description: >-
            The state of its machines is unknown, and no other host takes them over. ferry cluster
            status says what to do.

      - alert: FerryHostDegraded
        expr: min by (host) (ferry_host_degraded) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Host {{ $labels.host }} is degraded
          description: >-
            One of its pools is failing, or its disk is full. ferry cluster hosts
            shows the problem.

      - alert: FerryHostUnmanaged
        expr: min by (host) (ferry_host_unmanaged) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: ferryd on host {{ $labels.host }} is dead or hangs
          description: Its machines run on, but can't be managed. Restart ferryd there.

      - alert: FerryNoMajority
        expr: max(ferry_store_reachable) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: The cluster has no majority
          description: >-
            No host reaches the store, so nothing can change. Machines with a deadline run only while
            all hosts reach each other. Start the lost voters again (ferry cluster status).

      - alert: FerrySilent
        expr: absent(ferry_store_reachable)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No ferryd gives its metrics
          description: >-
            Either all hosts of the cluster are down, or Prometheus doesn't reach them. Until then no
            other alert about the cluster can fire.

      - alert: FerryHostCutOff
        expr: ferry_store_reachable == 0 and on () max(ferry_store_reachable) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The host of {{ $labels.instance }} doesn't reach the cluster's store
          description: Other hosts do. Look at its network, and at the log of its ferryd.

      - alert: FerryMachineFails
        expr: max by (machine) (ferry_machine_failures) >= 4
        labels:
          severity: warning
        annotations:
          summary: Machine {{ $labels.machine }} fails again and again
          description: >-
            It has failed {{ $value }} times in a row. ferry vm show {{ $labels.machine }} has the
            reason.

      - alert: FerryMachineWaits
        expr: >-
          max by (machine) (ferry_machine_desired_running) == 1
          and max by (machine) (ferry_machine_running) == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Machine {{ $labels.machine }} should run, but doesn't
          description: ferry vm explain {{ $labels.machine }} says for each host why not.

      - alert: FerryStuck
        expr: max by (kind, name) (ferry_verdict{verdict=~"stuck|unknown"}) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The {{ $labels.kind }} {{ $labels.name }} is stuck or unknown
          description: ferry cluster status has the reason.

      - alert: FerryNoRoom
        expr: max by (host) (ferry_host_loss_unplaced_machines) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: There is no room for the failure of host {{ $labels.host }}
          description: >-
            {{ $value }} of its machines would stay down. ferry cluster status names them, and says why.

      - alert: FerryHostOverloaded
        expr: max by (host) (ferry_host_overloaded) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Guests on host {{ $labels.host }} wait for CPUs or memory
          description: ferry cluster balance shows which machines could migrate, or why none can.

      - alert: FerryCertificateExpires
        expr: ferry_certificate_end_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: The {{ $labels.certificate }} certificate at {{ $labels.instance }} expires soon
          description: >-
            It is valid for {{ $value | humanizeDuration }} more. ferryd renews the certificates of
            hosts that the cluster has made itself, so its log says why it didn't.

      - alert: FerryStoreNearlyFull
        expr: ferry_store_bytes > 0.8 * ferry_store_limit_bytes
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The cluster's store at {{ $labels.instance }} is nearly full
          description: >-
            Above its limit it accepts only deletions. Keep less history (ferryd --history), or raise
            the limit (ferryd --memory).

      - alert: FerryNoBackup
        expr: time() - max(max_over_time(ferry_store_copied_timestamp_seconds[8d])) > 7 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The cluster has had no backup for a week
          description: ferry cluster backup FILE makes one.

      - alert: FerryBackupOverdue
        expr: max by (machine, repository) (ferry_backup_due) == 1
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: The scheduled backup of {{ $labels.machine }} is six hours late
          description: >-
            {{ $labels.repository }} lacks the backup. ferry backup schedule ls shows why it has failed.

      - alert: FerryClockWrong
        expr: ferry_clock_difference_seconds > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The clock of the host of {{ $labels.instance }} is wrong
          description: >-
            It is {{ $value | humanizeDuration }} off from most others. Certificates and the times of
            events depend on it.
