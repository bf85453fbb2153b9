# Alerts that fire after days. promtool has one interval for a file, and would evaluate all rules 26,000 times with 30 s.
rule_files:
  - ../../packaging/share/prometheus/ferry.rules.yml
evaluation_interval: 1h
tests:
  - name: what comes slowly
    interval: 1h
    input_series:
      - series: 'ferry_certificate_end_timestamp_seconds{certificate="host", instance="a"}'
        values: "1728000x400" # 20 days after the beginning
      - series: 'ferry_certificate_end_timestamp_seconds{certificate="ca", instance="a"}'
        values: "172800000x400"
      - series: 'ferry_store_copied_timestamp_seconds{instance="a"}'
        values: "0x23 86400x5 0x400" # a backup after a day; then ferryd is restarted
      - series: 'ferry_store_copied_timestamp_seconds{instance="b"}'
        values: "0x400"
      - series: 'ferry_backup_due{instance="a", machine="web", repository="/nas"}'
        values: "1x3 0x20 1x20"
    alert_rule_test:
      - alertname: FerryCertificateExpires
        eval_time: 5d
      - alertname: FerryCertificateExpires
        eval_time: 7d
        exp_alerts:
          - exp_labels: {severity: warning, certificate: host, instance: a}
            exp_annotations:
              summary: The host certificate on a expires soon
              description: >-
                The certificate expires in 13d 0h 0m 0s. ferryd normally renews host certificates issued
                by the cluster, so check its log to see why it hasn't.
      - alertname: FerryNoBackup
        eval_time: 7d
      - alertname: FerryNoBackup
        eval_time: 9d
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The cluster hasn't been backed up in a week
              description: >-
                To create a backup, run: ferry cluster backup FILE
      - alertname: FerryBackupOverdue
        eval_time: 28h
      - alertname: FerryBackupOverdue
        eval_time: 33h
        exp_alerts:
          - exp_labels: {severity: warning, machine: web, repository: /nas}
            exp_annotations:
              summary: The scheduled backup of web is six hours overdue
              description: >-
                The backup is missing from /nas. To see why it failed, run: ferry backup schedule ls
