# For `promtool test rules`: replicas scraped every minute, as Prometheus does by default. Each story lasts until an operator
# should have been told; what is not listed must not fire.
rule_files: [../../../configs/alerts.yaml]
evaluation_interval: 1m

tests:
  - name: all is well
    interval: 1m
    input_series:
      - {series: 'up{job="cmkms", instance="a"}', values: 1x20}
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x20}
      - {series: 'cmkms_another_signer{job="cmkms", chain_id="c-1", instance="a"}', values: 0x20}
      - {series: 'cmkms_spare_replicas{job="cmkms", chain_id="c-1", instance="a"}', values: 1x20}
      - {series: 'cmkms_guards_needed{job="cmkms", chain_id="c-1", instance="a"}', values: 2x20}
      - {series: 'cmkms_guard_armed{job="cmkms", chain_id="c-1", instance="a"}', values: 1x20}
      - {series: 'cmkms_fuse_tripped{job="cmkms", chain_id="c-1", instance="a"}', values: 0x20}
      - {series: 'cmkms_privval_connected{job="cmkms", chain_id="c-1", instance="a"}', values: 1x20}
      - {series: 'cmkms_privval_connected{job="cmkms", chain_id="c-1", instance="b"}', values: 0x20}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="c-1", instance="a"}', values: 100+9x20}
      - {series: 'cmkms_sign_requests_total{job="cmkms", chain_id="c-1", result="gone", instance="a"}', values: 0x20}
      - {series: 'cmkms_sign_duration_seconds_count{job="cmkms", type="prevote", instance="a"}', values: 0+9x20}
      - {series: 'cmkms_sign_duration_seconds_bucket{job="cmkms", type="prevote", le="0.0025", instance="a"}', values: 0+9x20}
      - {series: 'cmkms_sign_duration_seconds_bucket{job="cmkms", type="prevote", le="1.0", instance="a"}', values: 0+9x20}
      - {series: 'cmkms_sign_duration_seconds_bucket{job="cmkms", type="prevote", le="+Inf", instance="a"}', values: 0+9x20}
      - {series: 'cmkms_guard_fsync_seconds_bucket{job="cmkms", le="0.05", instance="a"}', values: 0+27x20}
      - {series: 'cmkms_guard_fsync_seconds_bucket{job="cmkms", le="+Inf", instance="a"}', values: 0+27x20}
      - {series: 'cmkms_raft_term{job="cmkms", instance="a"}', values: 7x20}
      - {series: 'cmkms_raft_term{job="cmkms", instance="b"}', values: 7x20}
      - {series: 'cmkms_peer_connected{job="cmkms", peer="b", instance="a"}', values: 1x20}
    promql_expr_test: [{expr: count(ALERTS), eval_time: 20m, exp_samples: []}]

  - name: two of three replicas are gone
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x9 0x10}
      - {series: 'cmkms_heights_missed{job="cmkms", chain_id="c-1", instance="a"}', values: 0x12 11x8}
      - {series: 'cmkms_spare_replicas{job="cmkms", chain_id="c-1", instance="a"}', values: 1x5 0x15}
      - {series: 'cmkms_guards_needed{job="cmkms", chain_id="c-1", instance="a"}', values: 2x20}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="c-1", instance="a"}', values: 100+9x9 181x10}
      - {series: 'cmkms_sign_requests_total{job="cmkms", chain_id="c-1", result="gone", instance="a"}', values: 0x10 1+11x9}
      - {series: 'cmkms_peer_connected{job="cmkms", peer="b", instance="a"}', values: 1x5 0x15}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="CmkmsNoSpareLeft", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsReplicaMissing", severity="warning"}', value: 1}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="CmkmsCannotSign", severity="critical"}', value: 1}
          - {labels: '{alertname="CmkmsSignsNothing", severity="critical"}', value: 1}
          - {labels: '{alertname="CmkmsVotesLost", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsHeightsMissed", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsReplicaMissing", severity="warning"}', value: 1}

  - name: the same is announced, and is told only where nothing is signed
    interval: 1m
    input_series:
      - {series: 'cmkms_maintenance_until_seconds{job="cmkms", instance="a"}', values: 3600x20}
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x9 0x10}
      - {series: 'cmkms_spare_replicas{job="cmkms", chain_id="c-1", instance="a"}', values: 1x5 0x15}
      - {series: 'cmkms_guards_needed{job="cmkms", chain_id="c-1", instance="a"}', values: 2x20}
      - {series: 'cmkms_peer_connected{job="cmkms", peer="b", instance="a"}', values: 1x5 0x15}
      - {series: 'up{job="cmkms", instance="b"}', values: 1x5 0x15}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{alertname="CmkmsCannotSign"}', value: 1}]

  - name: no replica answers, and none ever did
    interval: 1m
    input_series: [{series: 'up{job="cmkms", instance="a"}', values: 0x5}]
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="CmkmsCannotSign"}', value: 1}
          - {labels: '{alertname="CmkmsDoesNotAnswer"}', value: 1}

  - name: a replica is gone, and the job has a name of its own
    interval: 1m
    input_series:
      - {series: 'up{job="validators/signer", instance="a"}', values: 1x5 0x10}
      - {series: 'up{job="validators/signer", instance="b"}', values: 1x15}
      - {series: 'up{job="validators/signer", instance="node"}', values: 0x15}
      - {series: 'cmkms_build_info{job="validators/signer", instance="a"}', values: 1x5}
      - {series: 'cmkms_build_info{job="validators/signer", instance="b"}', values: 1x15}
      - {series: 'cmkms_can_sign{job="validators/signer", chain_id="c-1", instance="b"}', values: 1x15}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="CmkmsDoesNotAnswer", instance="a"}', value: 1}]

  - name: of two clusters all replicas of one are gone, and of two on one chain
    interval: 1m
    input_series:
      - {series: 'up{job="cmkms", instance="a"}', values: 1x5 0x55}
      - {series: 'up{job="cmkms", instance="b"}', values: 1x60}
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x5 stale}
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-2", instance="b"}', values: 1x60}
      - {series: 'cmkms_can_sign{job="cmkms-b", chain_id="c-2", instance="c"}', values: 1x5 stale}
    promql_expr_test:
      # The second one is gone from what Prometheus scrapes, as deleted pods are.
      - expr: count by (job, chain_id) (ALERTS{alertname="CmkmsCannotSign", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{job="cmkms", chain_id="c-1"}', value: 1}
          - {labels: '{job="cmkms-b", chain_id="c-2"}', value: 1}

  - name: a forgotten signer has the node, which pages at once and alone
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1 0x9}
      - {series: 'cmkms_privval_connected{job="cmkms", chain_id="c-1", instance="a"}', values: 1 0x9}
      - {series: 'cmkms_signing_overdue{job="cmkms", chain_id="c-1", instance="a"}', values: 0 1x9}
      - {series: 'cmkms_missing_blocks{job="cmkms", chain_id="c-1", instance="a"}', values: _ 9x9}
      - {series: 'cmkms_another_signer{job="cmkms", chain_id="c-1", instance="a"}', values: 0 1x9}
    promql_expr_test:
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="CmkmsAnotherSigner"}', value: 1}
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="CmkmsAnotherSigner"}', value: 1}

  - name: two replicas of three see another signer, and the outage pages only once it is gone
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1 0x9}
      - {series: 'cmkms_privval_connected{job="cmkms", chain_id="c-1", instance="a"}', values: 1 0x9}
      - {series: 'cmkms_signing_overdue{job="cmkms", chain_id="c-1", instance="a"}', values: 0 1x9}
      - {series: 'cmkms_missing_blocks{job="cmkms", chain_id="c-1", instance="a"}', values: _ 9x9}
      - {series: 'cmkms_another_signer{job="cmkms", chain_id="c-1", instance="a"}', values: 0 1x4 0x4}
      - {series: 'cmkms_another_signer{job="cmkms", chain_id="c-1", instance="b"}', values: 0 1x4 0x4}
      - {series: 'cmkms_another_signer{job="cmkms", chain_id="c-1", instance="c"}', values: 0x10}
    promql_expr_test:
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="CmkmsAnotherSigner"}', value: 1}
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="CmkmsAnotherSigner"}', value: 1}
          - {labels: '{alertname="CmkmsCannotSign"}', value: 1}
          - {labels: '{alertname="CmkmsNoNode"}', value: 1}
          - {labels: '{alertname="CmkmsSignsNothing"}', value: 1}
          - {labels: '{alertname="CmkmsMissingBlocks"}', value: 1}

  - name: one replica cannot hide an outage by reporting another signer
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1 0x9}
      - {series: 'cmkms_privval_connected{job="cmkms", chain_id="c-1", instance="a"}', values: 1 0x9}
      - {series: 'cmkms_signing_overdue{job="cmkms", chain_id="c-1", instance="a"}', values: 0 1x9}
      - {series: 'cmkms_missing_blocks{job="cmkms", chain_id="c-1", instance="a"}', values: _ 9x9}
      - {series: 'cmkms_another_signer{job="cmkms", chain_id="c-1", instance="a"}', values: 0x10}
      - {series: 'cmkms_another_signer{job="cmkms", chain_id="c-1", instance="b"}', values: 0x10}
      - {series: 'cmkms_another_signer{job="cmkms", chain_id="c-1", instance="c"}', values: 1x10}
    promql_expr_test:
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="CmkmsAnotherSigner"}', value: 1}
          - {labels: '{alertname="CmkmsCannotSign"}', value: 1}
          - {labels: '{alertname="CmkmsNoNode"}', value: 1}
          - {labels: '{alertname="CmkmsSignsNothing"}', value: 1}
          - {labels: '{alertname="CmkmsMissingBlocks"}', value: 1}

  - name: a node restarts
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x5}
      - {series: 'cmkms_privval_connected{job="cmkms", chain_id="c-1", instance="a"}', values: 1 0 1x3}
      - {series: 'cmkms_another_signer{job="cmkms", chain_id="c-1", instance="a"}', values: 0x5}
    promql_expr_test:
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 5m
        exp_samples: []

  - name: each alert fires while its cause lasts, for 20 minutes, and ends with it
    interval: 1m
    input_series:
      - {series: 'up{job="cmkms", instance="a"}', values: 1x60}
      - {series: 'up{job="cmkms", instance="b"}', values: 0x19 1x40}
      - {series: 'cmkms_peer_connected{job="cmkms", peer="b", instance="a"}', values: 0x19 1x40}
      # Nothing is signed for c-1.
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 0x19 1x40}
      - {series: 'cmkms_privval_connected{job="cmkms", chain_id="c-1", instance="a"}', values: 0x19 1x40}
      - {series: 'cmkms_in_validator_set{job="cmkms", chain_id="c-4", instance="a"}', values: 0x19 1x40}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="c-1", instance="a"}', values: 100x19 109+9x40}
      # Another signer has the key for c-5.
      - {series: 'cmkms_another_signer{job="cmkms", chain_id="c-5", instance="a"}', values: 1x19 0x40}
      # The validator is jailed on c-3, and tombstoned on c-4.
      - {series: 'cmkms_in_validator_set{job="cmkms", chain_id="c-3", instance="a"}', values: 0x19 1x40}
      - {series: 'cmkms_jailed{job="cmkms", chain_id="c-3", instance="a"}', values: 1x19 0x40}
      - {series: 'cmkms_jailed{job="cmkms", chain_id="c-4", instance="a"}', values: 1x19 0x40}
      - {series: 'cmkms_tombstoned{job="cmkms", chain_id="c-4", instance="a"}', values: 1x19 0x40}
      # For c-2 all is signed, but with trouble.
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-2", instance="a"}', values: 1x60}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="c-2", instance="a"}', values: 100+9x60}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="c-2", instance="c"}', values: 100+9x60}
      - {series: 'cmkms_guards_needed{job="cmkms", chain_id="c-2", instance="a"}', values: 2x60}
      - {series: 'cmkms_spare_replicas{job="cmkms", chain_id="c-2", instance="a"}', values: 0x19 1x40}
      - {series: 'cmkms_guard_armed{job="cmkms", chain_id="c-2", instance="a"}', values: 0x19 1x40}
      - {series: 'cmkms_fuse_tripped{job="cmkms", chain_id="c-2", instance="a"}', values: 1x19 0x40}
      - {series: 'cmkms_key_sound{job="cmkms", chain_id="c-2", instance="a"}', values: 0x19 1x40}
      - {series: 'cmkms_heights_missed{job="cmkms", chain_id="c-2", instance="a"}', values: 1+1x19 20x40}
      - {series: 'cmkms_slashing_missed{job="cmkms", chain_id="c-2", instance="a"}', values: 300+5x19 395x40}
      - {series: 'cmkms_slashing_may_miss{job="cmkms", chain_id="c-2", instance="a"}', values: 500x60}
      # b was cut off later, and tells for ever what it saw last.
      - {series: 'cmkms_heights_voted_nil{job="cmkms", chain_id="c-2", instance="b"}', values: 9+9x19 180x40}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="c-2", instance="b"}', values: 100+9x19 271x40}
      - {series: 'cmkms_sign_requests_total{job="cmkms", chain_id="c-2", result="gone", instance="a"}', values: 0+1x19 19x40}
      - {series: 'cmkms_double_sign_prevented_total{job="cmkms", chain_id="c-2", reason="conflict", instance="a"}', values: 0+1x19 19x40}
      - {series: 'cmkms_double_sign_prevented_total{job="cmkms", chain_id="c-2", reason="regression", instance="a"}', values: 0+9x19 171x40}
      - {series: 'cmkms_guard_fsync_seconds_bucket{job="cmkms", le="0.05", instance="a"}', values: 0x19 27+27x40}
      - {series: 'cmkms_guard_fsync_seconds_bucket{job="cmkms", le="0.1", instance="a"}', values: 0+27x19 540+27x40}
      - {series: 'cmkms_guard_fsync_seconds_bucket{job="cmkms", le="+Inf", instance="a"}', values: 0+27x19 540+27x40}
      - {series: 'cmkms_sign_duration_seconds_count{job="cmkms", type="prevote", instance="a"}', values: 0+9x60}
      - {series: 'cmkms_sign_duration_seconds_bucket{job="cmkms", type="prevote", le="0.25", instance="a"}', values: 0x19 9+9x40}
      - {series: 'cmkms_sign_duration_seconds_bucket{job="cmkms", type="prevote", le="1", instance="a"}', values: 0+8x19 161+9x40}
      - {series: 'cmkms_sign_duration_seconds_bucket{job="cmkms", type="prevote", le="+Inf", instance="a"}', values: 0+9x60}
      - {series: 'cmkms_raft_term{job="cmkms", instance="a"}', values: 7+1x19 26x40}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples:
          - {labels: '{alertname="CmkmsCannotSign", severity="critical"}', value: 1}
          - {labels: '{alertname="CmkmsAnotherSigner", severity="critical"}', value: 1}
          - {labels: '{alertname="CmkmsSignsNothing", severity="critical"}', value: 1}
          - {labels: '{alertname="CmkmsNoNode", severity="critical"}', value: 1}
          - {labels: '{alertname="CmkmsNoValidator", severity="warning"}', value: 2}
          - {labels: '{alertname="CmkmsJailed", severity="critical"}', value: 1}
          - {labels: '{alertname="CmkmsTombstoned", severity="critical"}', value: 1}
          - {labels: '{alertname="CmkmsJailIsNear", severity="critical"}', value: 1}
          - {labels: '{alertname="CmkmsDoubleSignPrevented", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsFuseBlown", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsNoSpareLeft", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsVotesLost", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsHeightsMissed", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsNodeVotesNil", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsVotesLate", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsAskedForThePast", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsReplicaMissing", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsDoesNotAnswer", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsGuardOut", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsKeyOut", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsDiskSlow", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsSlow", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsLeaseMoves", severity="warning"}', value: 1}
      - {expr: count(ALERTS), eval_time: 40m, exp_samples: []}

  - name: one replica of three was taken over, and reports that all is well, and maintenance
    interval: 1m
    input_series:
      - {series: 'up{job="cmkms", instance="a"}', values: 1x30}
      - {series: 'up{job="cmkms", instance="b"}', values: 1x30}
      - {series: 'up{job="cmkms", instance="c"}', values: 1x30}
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 0x30}
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="b"}', values: 0x30}
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="c"}', values: 1x30}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="c-1", instance="a"}', values: 100x30}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="c-1", instance="b"}', values: 100x30}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="c-1", instance="c"}', values: 100+9x30}
      - {series: 'cmkms_in_validator_set{job="cmkms", chain_id="c-1", instance="a"}', values: 0x30}
      - {series: 'cmkms_in_validator_set{job="cmkms", chain_id="c-1", instance="b"}', values: 0x30}
      - {series: 'cmkms_in_validator_set{job="cmkms", chain_id="c-1", instance="c"}', values: 1x30}
      - {series: 'cmkms_maintenance_until_seconds{job="cmkms", instance="a"}', values: 0x30}
      - {series: 'cmkms_maintenance_until_seconds{job="cmkms", instance="b"}', values: 0x30}
      - {series: 'cmkms_maintenance_until_seconds{job="cmkms", instance="c"}', values: 9999999999x30}
      - {series: 'cmkms_peer_connected{job="cmkms", peer="d", instance="a"}', values: 0x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="CmkmsCannotSign"}', value: 1}
          - {labels: '{alertname="CmkmsSignsNothing"}', value: 1}
          - {labels: '{alertname="CmkmsNoValidator"}', value: 1}
          - {labels: '{alertname="CmkmsReplicaMissing"}', value: 1}

  - name: a cluster waits for its cut-over, and a chain was removed from another one
    interval: 1m
    input_series:
      - {series: 'up{job="cmkms", instance="a"}', values: 1x30}
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 0x30}
      - {series: 'cmkms_activated{job="cmkms", chain_id="c-1", instance="a"}', values: 0x30}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="c-1", instance="a"}', values: 0x30}
      - {series: 'cmkms_privval_connected{job="cmkms", chain_id="c-1", instance="a"}', values: 0x30}
      - {series: 'up{job="cmkms-b", instance="b"}', values: 1x30}
      - {series: 'cmkms_can_sign{job="cmkms-b", chain_id="c-2", instance="b"}', values: 1x5 stale}
      - {series: 'cmkms_can_sign{job="cmkms-b", chain_id="c-3", instance="b"}', values: 1x30}
    promql_expr_test: [{expr: count(ALERTS), eval_time: 30m, exp_samples: []}]

  - name: the old signer is stopped, and nobody has activated the cluster
    interval: 1m
    input_series:
      - {series: 'up{job="cmkms", instance="a"}', values: 1x10}
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 0x10}
      - {series: 'cmkms_activated{job="cmkms", chain_id="c-1", instance="a"}', values: 0x10}
      - {series: 'cmkms_privval_connected{job="cmkms", chain_id="c-1", instance="a"}', values: 1x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="CmkmsCannotSign"}', value: 1}]

  - name: maintenance was ended while a replica was down
    interval: 1m
    input_series:
      - {series: 'cmkms_maintenance_until_seconds{job="cmkms", instance="a"}', values: 86400x5 0x30}
      - {series: 'cmkms_maintenance_until_seconds{job="cmkms", instance="b"}', values: 86400x3 stale}
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x30}
      - {series: 'cmkms_peer_connected{job="cmkms", peer="b", instance="a"}', values: 1x3 0x30}
    promql_expr_test:
      - {expr: count(ALERTS), eval_time: 5m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="CmkmsReplicaMissing"}', value: 1}]

  - name: the node hangs while the chain advances
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x10}
      - {series: 'cmkms_missing_blocks{job="cmkms", chain_id="c-1", cause="node-late", instance="a"}', values: _x2 4 stale}
      - {series: 'cmkms_missing_blocks{job="cmkms", chain_id="c-1", cause="node-silent", instance="a"}', values: _x3 14 24 stale}
      - {series: 'cmkms_missing_blocks_seconds{job="cmkms", chain_id="c-1", instance="a"}', values: _x2 25 85 145 stale}
    alert_rule_test:
      - {alertname: CmkmsMissingBlocks, eval_time: 2m, exp_alerts: []}
      - alertname: CmkmsMissingBlocks
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: cmkms, chain_id: c-1, severity: critical}
            exp_annotations:
              summary: c-1 has committed 14 blocks without this validator's vote. The cause is node-silent. `cmkms status` shows what to do.
              runbook: docs/INCIDENTS.md#missing-blocks
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="CmkmsMissingBlocks"}', value: 1}]
      - {expr: count(ALERTS), eval_time: 6m, exp_samples: []}

  - name: one replica loses the sentry, and another's disk fills up
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x10}
      - {series: 'cmkms_rpc_up{job="cmkms", chain_id="c-1", endpoint="rpc 1", instance="a"}', values: 1x2 0x8}
      - {series: 'cmkms_rpc_up{job="cmkms", chain_id="c-1", endpoint="rpc 1", instance="b"}', values: 1x10}
      - {series: 'cmkms_disk_ok{job="cmkms", instance="b"}', values: 1x2 0x8}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="CmkmsSentryDown"}', value: 1}
          - {labels: '{alertname="CmkmsDiskFull"}', value: 1}

  - name: the only sentry becomes the validator's node, until another is listed
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x10}
      - {series: 'cmkms_warning{job="cmkms", chain_id="c-1", code="no-sentry", instance="a"}', values: 1x5 stale}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="CmkmsNoSentry"}', value: 1}]
      - {expr: count(ALERTS), eval_time: 8m, exp_samples: []}

  - name: signing stops on three chains, but only the one that may need our vote pages, and at once
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="isolated", instance="a"}', values: 1x10}
      - {series: 'cmkms_signing_overdue{job="cmkms", chain_id="isolated", instance="a"}', values: 0 1x9}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="halted", instance="a"}', values: 100x10}
      - {series: 'cmkms_signing_overdue{job="cmkms", chain_id="halted", instance="a"}', values: 0x10}
      - {series: 'cmkms_inclusion{job="cmkms", chain_id="halted", state="not-due", instance="a"}', values: 1x10}
      - {series: 'cmkms_last_signed_height{job="cmkms", chain_id="inactive", instance="a"}', values: 100x10}
      - {series: 'cmkms_inclusion{job="cmkms", chain_id="inactive", state="not-due", instance="a"}', values: 1x10}
      - {series: 'cmkms_in_validator_set{job="cmkms", chain_id="inactive", instance="a"}', values: 0x10}
      - {series: 'cmkms_warning{job="cmkms", chain_id="two-nodes", code="spare-node", instance="a"}', values: 1x10}
      - {series: 'cmkms_warning{job="cmkms", chain_id="fast", code="misses-shared", instance="a"}', values: 1x10}
    promql_expr_test:
      - expr: count by (alertname, chain_id) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="CmkmsSignsNothing", chain_id="isolated"}', value: 1}]
      - expr: count by (alertname, chain_id, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="CmkmsSignsNothing", chain_id="isolated", severity="critical"}', value: 1}
          - {labels: '{alertname="CmkmsChainHalted", chain_id="halted", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsNoValidator", chain_id="inactive", severity="warning"}', value: 1}
          - {labels: '{alertname="CmkmsDegraded", chain_id="two-nodes", severity="warning"}', value: 1}

  - name: a faulty node is named once, although its reason changes
    interval: 1m
    input_series:
      - {series: 'cmkms_warning{job="cmkms", chain_id="c-1", code="spare-node", instance="a"}', values: 1x10}
      - {series: 'cmkms_warning{job="cmkms", chain_id="c-1", code="votes-slow", instance="a"}', values: 1x10}
      - {series: 'cmkms_node_faulty{job="cmkms", chain_id="c-1", addr="tcp://n:9440", reason="unreachable", instance="a"}', values: 1 1 stale}
      - {series: 'cmkms_node_faulty{job="cmkms", chain_id="c-1", addr="tcp://n:9440", reason="restarting", instance="a"}', values: _ _ 1x8}
    alert_rule_test:
      - alertname: CmkmsDegraded
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: cmkms, chain_id: c-1, code: spare-node, addr: "tcp://n:9440", severity: warning}
            exp_annotations:
              summary: >-
                The validator on c-1 has the problem spare-node: the node at tcp://n:9440 counts as restarting.
                `cmkms status` shows what to do.
              runbook: docs/reference/TROUBLESHOOTING.md#CmkmsDegraded
          - exp_labels: {job: cmkms, chain_id: c-1, code: votes-slow, severity: warning}
            exp_annotations:
              summary: The validator on c-1 has the problem votes-slow. `cmkms status` shows what to do.
              runbook: docs/reference/TROUBLESHOOTING.md#CmkmsDegraded

  - name: events from the first to the last moment of a window do not warn after it is ended
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x25}
      - {series: 'cmkms_maintenance_until_seconds{job="cmkms", instance="a"}', values: 0 0 3600x2 0x20}
      - {series: 'cmkms_sign_requests_total{job="cmkms", chain_id="c-1", result="gone", instance="a"}', values: 0 0 1 2 3 4x20}
      - {series: 'cmkms_sign_duration_seconds_count{job="cmkms", instance="a"}', values: 0 0 1 2 3 4x20}
      - {series: 'cmkms_sign_duration_seconds_bucket{job="cmkms", le="1.0", instance="a"}', values: 0x25}
      - {series: 'cmkms_heights_missed{job="cmkms", chain_id="c-1", instance="a"}', values: 0 0 9 18 27 36x20}
      - {series: 'cmkms_raft_term{job="cmkms", instance="a"}', values: 0 0 9 18 27 36x20}
    promql_expr_test:
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 25m
        exp_samples: []

  - name: events in a window that expires do not add to five after it
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x25}
      - {series: 'cmkms_maintenance_until_seconds{job="cmkms", instance="a"}', values: 0 0 270x2 0x20}
      - {series: 'cmkms_sign_requests_total{job="cmkms", chain_id="c-1", result="gone", instance="a"}', values: 0 0 1 2 3 4x20}
      - {series: 'cmkms_sign_duration_seconds_count{job="cmkms", instance="a"}', values: 0 0 1 2 3 4x20}
      - {series: 'cmkms_sign_duration_seconds_bucket{job="cmkms", le="1.0", instance="a"}', values: 0x25}
      - {series: 'cmkms_heights_missed{job="cmkms", chain_id="c-1", instance="a"}', values: 0 0 9 18 27 36 41x19}
      - {series: 'cmkms_raft_term{job="cmkms", instance="a"}', values: 0 0 9 18 27 36 41x19}
    promql_expr_test:
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 25m
        exp_samples: []

  - name: events right after a window warn at once
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x25}
      - {series: 'cmkms_maintenance_until_seconds{job="cmkms", instance="a"}', values: 0 0 3600x2 0x20}
      - {series: 'cmkms_sign_requests_total{job="cmkms", chain_id="c-1", result="gone", instance="a"}', values: 0 0 1 2 3 4 5}
      - {series: 'cmkms_sign_duration_seconds_count{job="cmkms", instance="a"}', values: 0 0 1 2 3 4 5}
      - {series: 'cmkms_sign_duration_seconds_bucket{job="cmkms", le="1.0", instance="a"}', values: 0x25}
      - {series: 'cmkms_heights_missed{job="cmkms", chain_id="c-1", instance="a"}', values: 0 0 9 18 27 36 42}
      - {series: 'cmkms_raft_term{job="cmkms", instance="a"}', values: 0 0 9 18 27 36 42}
    promql_expr_test:
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="CmkmsVotesLost"}', value: 1}
          - {labels: '{alertname="CmkmsVotesLate"}', value: 1}
          - {labels: '{alertname="CmkmsHeightsMissed"}', value: 1}
          - {labels: '{alertname="CmkmsLeaseMoves"}', value: 1}

  - name: a restart after a window neither warns nor hides the next event
    interval: 1m
    input_series:
      - {series: 'cmkms_can_sign{job="cmkms", chain_id="c-1", instance="a"}', values: 1x25}
      - {series: 'cmkms_maintenance_until_seconds{job="cmkms", instance="a"}', values: 0 0 3600x2 0x20}
      - {series: 'cmkms_sign_requests_total{job="cmkms", chain_id="c-1", result="gone", instance="a"}', values: 0 0 1 2 3 4 0 1}
      - {series: 'cmkms_sign_duration_seconds_count{job="cmkms", instance="a"}', values: 0 0 1 2 3 4 0 1}
      - {series: 'cmkms_sign_duration_seconds_bucket{job="cmkms", le="1.0", instance="a"}', values: 0x25}
      - {series: 'cmkms_heights_missed{job="cmkms", chain_id="c-1", instance="a"}', values: 0x25}
      - {series: 'cmkms_raft_term{job="cmkms", instance="a"}', values: 0x25}
    promql_expr_test:
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 6m
        exp_samples: []
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="CmkmsVotesLost"}', value: 1}
          - {labels: '{alertname="CmkmsVotesLate"}', value: 1}
