# For `promtool test rules`: what is not listed must not fire.
rule_files: [../../../configs/kms-alerts.yaml]
evaluation_interval: 1m

tests:
  - name: all is well
    interval: 1m
    input_series:
      - {series: 'up{job="kms-server", instance="a"}', values: 1x20}
      - {series: 'cmkms_kms_key_lost{instance="a"}', values: 0x20}
      - {series: 'cmkms_kms_has_share{instance="a"}', values: 1x20}
      - {series: 'cmkms_kms_has_share{instance="b"}', values: 1x20}
      - {series: 'cmkms_kms_shares_connected{instance="a"}', values: 3x20}
      - {series: 'cmkms_kms_shares_needed{instance="a"}', values: 2x20}
      - {series: 'cmkms_kms_shares_age_seconds{instance="a"}', values: 500x20}
      - {series: 'cmkms_kms_renew_seconds{instance="a"}', values: 600x20}
    promql_expr_test: [{expr: count(ALERTS), eval_time: 20m, exp_samples: []}]

  - name: one of three is lost, then a second with its disk
    interval: 1m
    input_series:
      - {series: 'up{job="kms-server", instance="a"}', values: 1x10 0x20}
      - {series: 'cmkms_kms_key_lost{instance="b"}', values: 0x20 1x10}
      - {series: 'cmkms_kms_has_share{instance="b"}', values: 1x30}
      - {series: 'cmkms_kms_has_share{instance="c"}', values: 1x20 0x10}
      - {series: 'cmkms_kms_shares_connected{instance="b"}', values: 3x10 2x10 1x10}
      - {series: 'cmkms_kms_shares_needed{instance="b"}', values: 2x30}
      - {series: 'cmkms_kms_shares_age_seconds{instance="b"}', values: 60+60x30}
      - {series: 'cmkms_kms_renew_seconds{instance="b"}', values: 600x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="KmsNoSpareLeft"}', value: 1}
          - {labels: '{alertname="KmsDoesNotAnswer"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 29m
        exp_samples:
          - {labels: '{alertname="KmsKeyLost"}', value: 1}
          - {labels: '{alertname="KmsNoSpareLeft"}', value: 1}
          - {labels: '{alertname="KmsDoesNotAnswer"}', value: 1}
