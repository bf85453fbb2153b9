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
              summary: The machine web is stuck or unknown
              description: ferry cluster status has the reason.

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
              summary: Host h2 is lost
              description: >-
                Its machines start on other hosts, except those without a deadline. If it never comes
                back: ferry cluster remove h2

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
              summary: Host h2 doesn't renew its lease
              description: >-
                The state of its machines is unknown, and no other host takes them over. ferry cluster
                status says what to do.
      - alertname: FerryHostDegraded
        eval_time: 2m
      - alertname: FerryHostDegraded
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, host: h3}
            exp_annotations:
              summary: Host h3 is degraded
              description: >-
                One of its pools is failing, or its disk is full. ferry cluster hosts
                shows the problem.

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
              summary: There is no room for the failure of host h2
              description: 2 of its machines would stay down. ferry cluster status names them, and says why.
      - alertname: FerryHostOverloaded
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, host: h2}
            exp_annotations:
              summary: Guests on host h2 wait for CPUs or memory
              description: ferry cluster balance shows which machines could migrate, or why none can.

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
              summary: ferryd on host h2 is dead or hangs
              description: Its machines run on, but can't be managed. Restart ferryd there.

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
              summary: No ferryd gives its metrics
              description: >-
                Either all hosts of the cluster are down, or Prometheus doesn't reach them. Until then no
                other alert about the cluster can fire.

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
              summary: The host of a doesn't reach the cluster's store
              description: Other hosts do. Look at its network, and at the log of its ferryd.
      - alertname: FerryNoMajority
        eval_time: 3m
      - alertname: FerryHostCutOff
        eval_time: 10m
      - alertname: FerryNoMajority
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The cluster has no majority
              description: >-
                No host reaches the store, so nothing can change. Machines with a deadline run only while
                all hosts reach each other. Start the lost voters again (ferry cluster status).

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
              summary: Machine bad fails again and again
              description: >-
                It has failed 5 times in a row. ferry vm show bad has the reason.
      - alertname: FerryMachineWaits
        eval_time: 5m
      - alertname: FerryMachineWaits
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, machine: waits}
            exp_annotations:
              summary: Machine waits should run, but doesn't
              description: ferry vm explain waits says for each host why not.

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
              summary: The cluster's store at a is nearly full
              description: >-
                Above its limit it accepts only deletions. Keep less history (ferryd --history), or raise
                the limit (ferryd --memory).
      - alertname: FerryClockWrong
        eval_time: 35m
      - alertname: FerryClockWrong
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The clock of the host of a is wrong
              description: >-
                It is 1h 0m 0s off from most others. Certificates and the times of
                events depend on it.
