# Prometheus alerting rules for the application secrets service; add this file to `rule_files`. They expect a job named
# "kms-server" that scrapes every key server. Run `cmkms kms-server status` for the details of an alert.
# alertmanager.yaml routes them by `severity`.
groups:
  - name: kms-server
    rules:
      - alert: KmsKeyLost
        expr: max(cmkms_kms_key_lost) == 1
        labels: {severity: critical}
        annotations:
          summary: Too few shares of the master key remain. Do not reinitialize anything; look for the lost disks or the recovery key.
      - alert: KmsNoSpareLeft
        expr: max(cmkms_kms_shares_connected) <= max(cmkms_kms_shares_needed) and count(cmkms_kms_has_share) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: If one more key server fails, applications cannot get their secrets. Bring the missing server back.
      - alert: KmsNotRenewed
        expr: max(cmkms_kms_shares_age_seconds) > 3 * max(cmkms_kms_renew_seconds)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The shares are not being renewed, so stolen ones remain valid. Check for a key server that is offline or has a different configuration.
      - alert: KmsTrouble
        expr: cmkms_kms_trouble == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot verify tokens, has rejected a configuration change or has another problem. Run `cmkms kms-server status`."
      - alert: KmsBusy
        expr: increase(cmkms_kms_requests_total{result="busy"}[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is throttling applications. Check its log for a client that is sending too many requests."
      - alert: KmsDoesNotAnswer
        expr: up{job=~".*kms-server.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}. Check the process and its log."
