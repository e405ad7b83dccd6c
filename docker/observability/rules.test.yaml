# `promtool test rules rules.test.yaml`. Each alert must fire for the bad cluster, not at once, and not for the good one.
rule_files: [rules.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="pilothouse-good"}', values: 1+0x20}
      - {series: 'up{job="pilothouse-bad"}', values: 0+0x20}
    alert_rule_test:
      - {alertname: PilothouseControllerDown, eval_time: 0m}
      - alertname: PilothouseControllerDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: warning}
            exp_annotations: {summary: A controller cannot be scraped, hint: pilothouse check}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_raft_has_leader{job="pilothouse-good"}', values: 1+0x20}
      - {series: 'pilothouse_raft_has_leader{job="pilothouse-bad"}', values: 0+0x20}
    alert_rule_test:
      - {alertname: PilothouseNoLeader, eval_time: 0m}
      - alertname: PilothouseNoLeader
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: error}
            exp_annotations: {summary: The cluster has no leader, hint: pilothouse help recovery}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_failure_tolerance{job="pilothouse-good"}', values: 1+0x20}
      - {series: 'pilothouse_failure_tolerance{job="pilothouse-bad"}', values: 0+0x20}
    alert_rule_test:
      - {alertname: PilothouseNoFailureTolerance, eval_time: 0m}
      - alertname: PilothouseNoFailureTolerance
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: warning}
            exp_annotations: {summary: The controllers accept no changes if one more voter fails, hint: pilothouse check}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_raft_term{job="pilothouse-good"}', values: 3+0x20}
      - {series: 'pilothouse_raft_term{job="pilothouse-bad"}', values: 3+1x20}
    alert_rule_test:
      - {alertname: PilothouseFrequentElections, eval_time: 0m}
      - alertname: PilothouseFrequentElections
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: warning}
            exp_annotations: {summary: Leaders change often, hint: pilothouse events --since 15m}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_raft_lag_entries{job="pilothouse-good",member="2"}', values: 1000+0x20}
      - {series: 'pilothouse_raft_lag_entries{job="pilothouse-bad",member="2"}', values: 1001+0x20}
    alert_rule_test:
      - {alertname: PilothouseMemberLags, eval_time: 0m}
      - alertname: PilothouseMemberLags
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: warning, member: "2"}
            exp_annotations: {summary: A member lags far behind, hint: pilothouse cluster status}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_log_sync_seconds_sum{job="pilothouse-good"}', values: 0+7x20}
      - {series: 'pilothouse_log_sync_seconds_sum{job="pilothouse-bad"}', values: 0+9x20}
      - {series: 'pilothouse_log_sync_seconds_count{job="pilothouse-good"}', values: 0+100x20}
      - {series: 'pilothouse_log_sync_seconds_count{job="pilothouse-bad"}', values: 0+100x20}
    alert_rule_test:
      - {alertname: PilothouseSlowDisk, eval_time: 0m}
      - alertname: PilothouseSlowDisk
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: warning}
            exp_annotations: {summary: Syncs of the log put elections at risk, hint: pilothouse check --pre --config FILE}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_list_committed_index{job="pilothouse-good"}', values: 7+0x20}
      - {series: 'pilothouse_list_committed_index{job="pilothouse-bad"}', values: 9+0x20}
      - {series: 'pilothouse_list_index{job="pilothouse-good"}', values: 7+0x20}
      - {series: 'pilothouse_list_index{job="pilothouse-bad"}', values: 7+0x20}
    alert_rule_test:
      - {alertname: PilothouseListNotPublished, eval_time: 0m}
      - alertname: PilothouseListNotPublished
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: error}
            exp_annotations: {summary: The committed list does not reach routers, hint: pilothouse check}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_sessions_by_list{job="pilothouse-good",state="behind"}', values: 0+0x20}
      - {series: 'pilothouse_sessions_by_list{job="pilothouse-bad",state="behind"}', values: 4+0x20}
      - {series: 'pilothouse_sessions_by_list{job="pilothouse-good",state="current"}', values: 9+0x20}
      - {series: 'pilothouse_sessions_by_list{job="pilothouse-bad",state="current"}', values: 5+0x20}
    alert_rule_test:
      - {alertname: PilothouseRoutersNotCurrent, eval_time: 0m}
      - alertname: PilothouseRoutersNotCurrent
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: warning}
            exp_annotations: {summary: Routers hold another list than the committed one, hint: pilothouse routers convergence}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_limit_used{job="pilothouse-good"}', values: 79+0x20}
      - {series: 'pilothouse_limit_used{job="pilothouse-bad"}', values: 80+0x20}
      - {series: 'pilothouse_limit_max{job="pilothouse-good"}', values: 100+0x20}
      - {series: 'pilothouse_limit_max{job="pilothouse-bad"}', values: 100+0x20}
    alert_rule_test:
      - {alertname: PilothouseLimitNear, eval_time: 0m}
      - alertname: PilothouseLimitNear
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: warning}
            exp_annotations: {summary: A limit is used to 80 %, hint: pilothouse check}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_certificate_not_after_timestamp_seconds{job="pilothouse-good"}', values: 700000+0x20}
      - {series: 'pilothouse_certificate_not_after_timestamp_seconds{job="pilothouse-bad"}', values: 600000+0x20}
      - {series: 'pilothouse_certificate_not_before_timestamp_seconds{job="pilothouse-good"}', values: -7000000+0x20}
      - {series: 'pilothouse_certificate_not_before_timestamp_seconds{job="pilothouse-bad"}', values: -7000000+0x20}
      # Half of a life of one day is left.
      - {series: 'pilothouse_certificate_not_after_timestamp_seconds{job="pilothouse-brief"}', values: 43200+0x20}
      - {series: 'pilothouse_certificate_not_before_timestamp_seconds{job="pilothouse-brief"}', values: -43200+0x20}
    alert_rule_test:
      - {alertname: PilothouseCertificateExpires, eval_time: 0m}
      - alertname: PilothouseCertificateExpires
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: warning}
            exp_annotations:
              summary: Certificates have less than a week and a sixth of their life left
              hint: pilothouse pki rotate
  - interval: 1m
    input_series:
      - {series: 'pilothouse_events_lasting{job="pilothouse-good",kind="backup_old"}', values: 0+0x20}
      - {series: 'pilothouse_events_lasting{job="pilothouse-bad",kind="backup_old"}', values: 1+0x20}
    alert_rule_test:
      - {alertname: PilothouseCondition, eval_time: 0m}
      - alertname: PilothouseCondition
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: warning, kind: backup_old}
            exp_annotations: {summary: A process reports a lasting problem, hint: pilothouse events --severity warning}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_alerts_posts_failed_total{job="pilothouse-good"}', values: 3+0x20}
      - {series: 'pilothouse_alerts_posts_failed_total{job="pilothouse-bad"}', values: 3+1x20}
    alert_rule_test:
      - {alertname: PilothouseAlertsNotDelivered, eval_time: 0m}
      - alertname: PilothouseAlertsNotDelivered
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: warning}
            exp_annotations: {summary: Alerts do not reach an Alertmanager, hint: pilothouse help alerts}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_router_sessions{job="pilothouse-good"}', values: 1+0x20}
      - {series: 'pilothouse_router_sessions{job="pilothouse-bad"}', values: 0+0x20}
    alert_rule_test:
      - {alertname: PilothouseRoutersCutOff, eval_time: 0m}
      - alertname: PilothouseRoutersCutOff
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: error}
            exp_annotations: {summary: Routers reach no controller, hint: pilothouse status}
  - interval: 1m
    input_series:
      - {series: 'pilothouse_service_down{job="pilothouse-good",service="api"}', values: 0+0x20}
      - {series: 'pilothouse_service_down{job="pilothouse-bad",service="api"}', values: 1+0x20}
      - {series: 'pilothouse_service_down{job="pilothouse-bad",service="db"}', values: 0+0x20}
      - {series: 'pilothouse_service_address_failing{job="pilothouse-good",service="api",address="a:1"}', values: 0+0x20}
      - {series: 'pilothouse_service_address_failing{job="pilothouse-bad",service="api",address="a:1"}', values: 1+0x20}
      - {series: 'pilothouse_service_address_failing{job="pilothouse-bad",service="db",address="a:2"}', values: 1+0x20}
    alert_rule_test:
      - {alertname: PilothouseServiceDown, eval_time: 0m}
      - {alertname: PilothouseAddressFailing, eval_time: 0m}
      - alertname: PilothouseServiceDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: error, service: api}
            exp_annotations: {summary: New clients of a service fail, hint: pilothouse cluster services}
      - alertname: PilothouseAddressFailing
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse-bad, severity: warning, service: db, address: "a:2"}
            exp_annotations: {summary: An address of a service does not work, hint: pilothouse cluster services}
  # Controller 3 is cut off. After ten minutes, the others lose their leader too.
  - interval: 1m
    input_series:
      - {series: 'pilothouse_raft_has_leader{job="pilothouse",instance="1"}', values: 1+0x10 0+0x10}
      - {series: 'pilothouse_raft_has_leader{job="pilothouse",instance="3"}', values: 0+0x20}
      - {series: 'pilothouse_service_down{job="pilothouse",instance="1",service="db"}', values: 0+0x20}
      - {series: 'pilothouse_service_down{job="pilothouse",instance="3",service="db"}', values: 1+0x20}
      - {series: 'pilothouse_service_address_failing{job="pilothouse",instance="3",service="api",address="a:1"}', values: 1+0x20}
      - {series: 'pilothouse_service_routers_cut_off{job="pilothouse",instance="1",service="api"}', values: 0+0x10 1+0x10}
    alert_rule_test:
      - {alertname: PilothouseServiceDown, eval_time: 9m}
      - {alertname: PilothouseAddressFailing, eval_time: 9m}
      - {alertname: PilothouseRoutersWithoutServer, eval_time: 9m}
      - alertname: PilothouseServiceDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse, severity: error, service: db}
            exp_annotations: {summary: New clients of a service fail, hint: pilothouse cluster services}
      - alertname: PilothouseRoutersWithoutServer
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: pilothouse, severity: warning, service: api}
            exp_annotations: {summary: Some routers can use no healthy server of a service, hint: pilothouse check}
