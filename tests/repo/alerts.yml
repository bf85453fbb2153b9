# Which alerts fire when: for `promtool test rules`.
rule_files:
  - ../../packaging/share/prometheus/ferry.rules.yml
evaluation_interval: 30s
tests:
  - name: a machine is stuck, and another one only starts slowly
    interval: 1m
    input_series:
      - series: 'ferry_verdict{kind="machine", name="web", verdict="stuck", instance="a"}'
        values: "1x20"
      - series: 'ferry_verdict{kind="machine", name="db", verdict="in-progress", instance="a"}'
        values: "1x20"
    alert_rule_test:
      - alertname: FerryStuck
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, kind: machine, name: web}
            exp_annotations:
              summary: The machine web is stuck or in an unknown state
              description: >-
                For details, run: ferry cluster status

  - name: one replica remains behind, one catches up, and one only looks behind to an outdated ferryd
    interval: 1m
    input_series:
      - series: 'ferry_replica_current{machine="db", instance="a"}'
        values: "1 0x15"
      - series: 'ferry_replica_current{machine="web", instance="a"}'
        values: "0x7 1x8"
      - series: 'ferry_replica_current{machine="mail", instance="a"}'
        values: "1x16"
      - series: 'ferry_replica_current{machine="mail", instance="b"}'
        values: "0x16"
    alert_rule_test:
      - alertname: FerryReplicaBehind
        eval_time: 7m
      - alertname: FerryReplicaBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, machine: db}
            exp_annotations:
              summary: The replica of machine db is behind
              description: >-
                The machine can't fail over automatically until its replica catches up.
                For the lag and the reason, run: ferry info db

  - name: a host is lost, as two ferryds see it
    interval: 30s
    input_series:
      - series: 'ferry_host_up{host="h1", instance="a"}'
        values: "1x20"
      - series: 'ferry_host_up{host="h2", instance="a"}'
        values: "1x4 0x15"
      - series: 'ferry_host_up{host="h1", instance="b"}'
        values: "1x4 0x15" # this ferryd is wrong
    alert_rule_test:
      - alertname: FerryHostLost
        eval_time: 2m
      - alertname: FerryHostLost
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, host: h2}
            exp_annotations:
              summary: Host h2 is down
              description: >-
                Its machines will restart on other hosts, except those without a deadline. If the host
                won't be coming back, run: ferry cluster remove h2

  - name: a host is silent, but isn't fenced, and another one is degraded
    interval: 30s
    input_series:
      - series: 'ferry_host_up{host="h2", instance="a"}'
        values: "0x20"
      - series: 'ferry_host_silent{host="h2", instance="a"}'
        values: "1x20"
      - series: 'ferry_host_degraded{host="h3", instance="a"}'
        values: "1x20"
    alert_rule_test:
      - alertname: FerryHostLost
        eval_time: 5m
      - alertname: FerryHostSilent
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, host: h2}
            exp_annotations:
              summary: Host h2 has stopped renewing its lease
              description: >-
                Its machines are in an unknown state and won't fail over to another host. For next steps,
                run: ferry cluster status
      - alertname: FerryHostDegraded
        eval_time: 2m
      - alertname: FerryHostDegraded
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, host: h3}
            exp_annotations:
              summary: Host h3 is degraded
              description: >-
                One of the host's pools is failing, or its disk is full. For details, run: ferry cluster
                hosts

  - name: room and CPUs are short for a moment, and later for good
    interval: 1m
    input_series:
      - series: 'ferry_host_loss_unplaced_machines{host="h2", instance="a"}'
        values: "2x5 0 2x20"
      - series: 'ferry_host_overloaded{host="h2", instance="a"}'
        values: "1x5 0 1x20"
    alert_rule_test:
      - alertname: FerryNoRoom
        eval_time: 12m
      - alertname: FerryHostOverloaded
        eval_time: 18m
      - alertname: FerryNoRoom
        eval_time: 18m
        exp_alerts:
          - exp_labels: {severity: warning, host: h2}
            exp_annotations:
              summary: Not enough failover capacity for host h2
              description: >-
                If this host fails, 2 of its machines can't be restarted elsewhere. To see which ones and
                why, run: ferry cluster status
      - alertname: FerryHostOverloaded
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, host: h2}
            exp_annotations:
              summary: Host h2 is overloaded
              description: >-
                Guests are waiting for CPU time or memory. To see which machines can be migrated, or why
                none can, run: ferry cluster balance

  - name: a ferryd restarts, and later stays dead
    interval: 30s
    input_series:
      - series: 'ferry_host_unmanaged{host="h2", instance="a"}'
        values: "0 1 0 0 1x10"
    alert_rule_test:
      - alertname: FerryHostUnmanaged
        eval_time: 30s
      - alertname: FerryHostUnmanaged
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, host: h2}
            exp_annotations:
              summary: ferryd on host h2 is down or unresponsive
              description: >-
                The host's machines are still running but can't be managed. Restart ferryd on that host.

  - name: all hosts are switched off
    interval: 30s
    input_series:
      - series: 'ferry_store_reachable{instance="a"}'
        values: "1x10 _x40"
      - series: 'ferry_store_reachable{instance="b"}'
        values: "1x20 _x30"
    alert_rule_test:
      - alertname: FerrySilent
        eval_time: 10m
      - alertname: FerrySilent
        eval_time: 24m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No ferryd instance is reporting metrics
              description: >-
                Either all cluster hosts are down, or Prometheus can't reach them. No other cluster
                alerts can fire until this is resolved.

  - name: one host is cut off, and then all are
    interval: 30s
    input_series:
      - series: 'ferry_store_reachable{instance="a"}'
        values: "1 0x40"
      - series: 'ferry_store_reachable{instance="b"}'
        values: "1x10 0x30"
    alert_rule_test:
      - alertname: FerryHostCutOff
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: Host a can't reach the cluster store
              description: >-
                The store is reachable from other hosts. Check this host's network and its ferryd log.
      - alertname: FerryNoMajority
        eval_time: 3m
      - alertname: FerryHostCutOff
        eval_time: 10m
      - alertname: FerryNoMajority
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The cluster has lost quorum
              description: >-
                No host can reach the cluster store, so no changes can be made. Machines with a deadline
                keep running only while all hosts can reach each other. Bring the failed voters back
                online. To list them, run: ferry cluster status

  - name: machines that fail, wait, run and are stopped
    interval: 30s
    input_series:
      - series: 'ferry_machine_failures{machine="bad", host="h1"}'
        values: "0 1 2 3 4 5x40"
      - series: 'ferry_machine_failures{machine="good", host="h1"}'
        values: "1x50"
      - series: 'ferry_machine_desired_running{machine="waits", host=""}'
        values: "1x50"
      - series: 'ferry_machine_running{machine="waits", host=""}'
        values: "0x50"
      - series: 'ferry_machine_desired_running{machine="off", host=""}'
        values: "0x50"
      - series: 'ferry_machine_running{machine="off", host=""}'
        values: "0x50"
      - series: 'ferry_machine_desired_running{machine="good", host="h1"}'
        values: "1x50"
      - series: 'ferry_machine_running{machine="good", host="h1"}'
        values: "1x50"
    alert_rule_test:
      - alertname: FerryMachineFails
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, machine: bad}
            exp_annotations:
              summary: Machine bad keeps failing
              description: >-
                The machine has failed 5 times in a row. For details, run: ferry vm show bad
      - alertname: FerryMachineWaits
        eval_time: 5m
      - alertname: FerryMachineWaits
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, machine: waits}
            exp_annotations:
              summary: Machine waits should be running but isn't
              description: >-
                To see why no host is eligible, run: ferry vm explain waits

  - name: what lasts for some minutes
    interval: 1m
    input_series:
      - series: 'ferry_store_bytes{instance="a"}'
        values: "0+10x400"
      - series: 'ferry_store_limit_bytes{instance="a"}'
        values: "1000x400"
      - series: 'ferry_clock_difference_seconds{instance="a"}'
        values: "0x30 3600x300"
    alert_rule_test:
      - alertname: FerryStoreNearlyFull
        eval_time: 85m
      - alertname: FerryStoreNearlyFull
        eval_time: 95m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The cluster store on a is nearly full
              description: >-
                Once full, the store only accepts deletions. Retain less history (ferryd --history) or
                raise the limit (ferryd --memory).
      - alertname: FerryClockWrong
        eval_time: 35m
      - alertname: FerryClockWrong
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Clock skew detected on a
              description: >-
                The clock differs from most other hosts by 1h 0m 0s, which affects certificate validation
                and event timestamps.
