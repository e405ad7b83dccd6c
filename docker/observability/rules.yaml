# Alerts for Prometheus. Unlike those that the daemons post, they also fire when a daemon is dead.
groups:
  - name: pilothouse
    rules:
      # A controller without a leader may be cut off from the servers too. It counts only while no other has a leader.
      - alert: PilothouseServiceDown
        expr: >-
          max by (job, service) (pilothouse_service_down unless on (job, instance)
          (pilothouse_raft_has_leader == 0 and on (job) pilothouse_raft_has_leader == 1)) == 1
        for: 30s
        labels: {severity: error}
        annotations: {summary: New clients of a service fail, hint: pilothouse cluster services}
      - alert: PilothouseAddressFailing
        expr: >-
          max by (job, service, address) (pilothouse_service_address_failing unless on (job, instance)
          (pilothouse_raft_has_leader == 0 and on (job) pilothouse_raft_has_leader == 1)
          unless on (job, instance, service) pilothouse_service_down == 1) == 1
        for: 2m
        labels: {severity: warning}
        annotations: {summary: An address of a service does not work, hint: pilothouse cluster services}
      - alert: PilothouseRoutersWithoutServer
        expr: max by (job, service) (pilothouse_service_routers_cut_off) > 0
        for: 30s
        labels: {severity: warning}
        annotations: {summary: Some routers can use no healthy server of a service, hint: pilothouse check}
      - alert: PilothouseControllerDown
        expr: up{job=~"pilothouse.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: A controller cannot be scraped, hint: pilothouse check}
      - alert: PilothouseNoLeader
        expr: max by (job) (pilothouse_raft_has_leader) == 0
        for: 1m
        labels: {severity: error}
        annotations: {summary: The cluster has no leader, hint: pilothouse help recovery}
      - alert: PilothouseNoFailureTolerance
        expr: max by (job) (pilothouse_failure_tolerance) == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: The controllers accept no changes if one more voter fails, hint: pilothouse check}
      - alert: PilothouseFrequentElections
        expr: max by (job) (changes(pilothouse_raft_term[15m])) > 5
        for: 1m
        labels: {severity: warning}
        annotations: {summary: Leaders change often, hint: pilothouse events --since 15m}
      - alert: PilothouseMemberLags
        expr: max by (job, member) (pilothouse_raft_lag_entries) > 1000
        for: 5m
        labels: {severity: warning}
        annotations: {summary: A member lags far behind, hint: pilothouse cluster status}
      - alert: PilothouseSlowDisk
        expr: rate(pilothouse_log_sync_seconds_sum[5m]) / rate(pilothouse_log_sync_seconds_count[5m]) > 0.08
        for: 5m
        labels: {severity: warning}
        annotations: {summary: Syncs of the log put elections at risk, hint: pilothouse check --pre --config FILE}
      - alert: PilothouseListNotPublished
        expr: pilothouse_list_committed_index > pilothouse_list_index
        for: 2m
        labels: {severity: error}
        annotations: {summary: The committed list does not reach routers, hint: pilothouse check}
      - alert: PilothouseRoutersNotCurrent
        expr: sum by (job) (pilothouse_sessions_by_list{state!="current"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: Routers hold another list than the committed one, hint: pilothouse routers convergence}
      - alert: PilothouseLimitNear
        expr: pilothouse_limit_used / pilothouse_limit_max >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations: {summary: A limit is used to 80 %, hint: pilothouse check}
      - alert: PilothouseCertificateExpires
        expr: >-
          count by (job) (pilothouse_certificate_not_after_timestamp_seconds - time() < clamp_max(
          (pilothouse_certificate_not_after_timestamp_seconds - pilothouse_certificate_not_before_timestamp_seconds) / 6,
          7 * 86400))
        for: 5m
        labels: {severity: warning}
        annotations: {summary: Certificates have less than a week and a sixth of their life left, hint: pilothouse pki rotate}
      - alert: PilothouseCondition
        expr: sum by (job, kind) (pilothouse_events_lasting{kind!~"address_silent|address_failing|service_down|routers_cut_off"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: A process reports a lasting problem, hint: pilothouse events --severity warning}
      - alert: PilothouseAlertsNotDelivered
        expr: sum by (job) (rate(pilothouse_alerts_posts_failed_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: Alerts do not reach an Alertmanager, hint: pilothouse help alerts}
      - alert: PilothouseRoutersCutOff
        expr: count by (job) (pilothouse_router_sessions == 0)
        for: 2m
        labels: {severity: error}
        annotations: {summary: Routers reach no controller, hint: pilothouse status}
