# Alerts for Prometheus, for a job "cmkms" that scrapes every replica of a cluster; its `rule_files` names this file. Each
# further cluster needs a job of its own, such as "cmkms-b". The job may have another name, such as "validators/cmkms". The rules work with Prometheus' default interval of one minute.
# Times and numbers are a start, for a chain with a block every few seconds.
#
# severity `critical`: nothing is signed, or the key is in danger. `warning`: signing still works. An announced maintenance
# (`cmkms maintenance on`) silences the warnings that it causes. It silences no critical alert, and no warning about slow
# disks, slow signatures or a node.
#
# A replica that was taken over may report anything. So one that reports good news counts only if another one agrees, or if
# none reports bad news.
#
# `runbook`: what to do. `cmkms explain ALERT` shows the same on a machine with cmkms.
groups:
  - name: cmkms
    rules:
      - record: cmkms:maintenance
        # All that answer know of it. A replica that is down does not, and counts only if no other one answers.
        expr: >-
          (min by (job) (cmkms_maintenance_until_seconds)
          or min by (job) (last_over_time(cmkms_maintenance_until_seconds[1d]))) > time()
      - record: cmkms:before_cut_over
        # The cluster is not activated, and no node asks it: another signer still signs.
        expr: max by (job, chain_id) (cmkms_activated) == 0 unless sum by (job, chain_id) (cmkms_privval_connected) > 0
      - alert: CmkmsCannotSign
        # Replicas that are offline report nothing, so Prometheus remembers for a day what they signed for. A chain that
        # replicas no longer report though they answer was removed.
        expr: >-
          (min by (job, chain_id) (cmkms_can_sign) == 0 and sum by (job, chain_id) (cmkms_can_sign) < 2)
          unless cmkms:before_cut_over
          or max by (job, chain_id) (last_over_time(cmkms_can_sign[1d]) and on (job, instance) up == 0) * 0
          unless max by (job, chain_id) (cmkms_can_sign)
          or max by (job, chain_id) (last_over_time(cmkms_can_sign[1d])) * 0
          unless max by (job, chain_id) (cmkms_can_sign) unless on (job) up == 1
          or absent(last_over_time(cmkms_can_sign[1d]))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Nothing is signed for {{ $labels.chain_id }}. Run `cmkms status` on any replica. If none answers, none is running.
          runbook: docs/TROUBLESHOOTING.md#CmkmsCannotSign
      - alert: CmkmsAnotherSigner
        expr: max by (job, chain_id) (cmkms_another_signer) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "DANGER, double-sign risk: another signer may use the key of {{ $labels.chain_id }}. Stop it now. `cmkms status` shows where."
          runbook: docs/TROUBLESHOOTING.md#CmkmsAnotherSigner
      - alert: CmkmsSignsNothing
        expr: >-
          (min by (job, chain_id) (delta(cmkms_last_signed_height[3m])) == 0
          and sum by (job, chain_id) (delta(cmkms_last_signed_height[3m]) > bool 0) < 2)
          unless cmkms:before_cut_over
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Nothing new was signed for {{ $labels.chain_id }} in 5 minutes. Check that the node runs, is in sync and is connected.
          runbook: docs/TROUBLESHOOTING.md#CmkmsSignsNothing
      - alert: CmkmsNoNode
        expr: sum by (job, chain_id) (cmkms_privval_connected) == 0 unless cmkms:before_cut_over
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No node of {{ $labels.chain_id }} is connected. `cmkms status` shows why.
          runbook: docs/TROUBLESHOOTING.md#CmkmsNoNode
      - alert: CmkmsNoValidator
        expr: >-
          (min by (job, chain_id) (cmkms_in_validator_set) == 0 and sum by (job, chain_id) (cmkms_in_validator_set) < 2)
          unless cmkms:before_cut_over
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The validator is not in the validator set of {{ $labels.chain_id }}. `cmkms status` shows why.
          runbook: docs/TROUBLESHOOTING.md#CmkmsNoValidator
      - alert: CmkmsJailed
        expr: max by (job, chain_id) (cmkms_jailed) == 1 unless max by (job, chain_id) (cmkms_tombstoned) == 1
        labels: {severity: critical}
        annotations:
          summary: The validator is jailed on {{ $labels.chain_id }}. `cmkms status` shows when it can unjail.
          runbook: docs/TROUBLESHOOTING.md#CmkmsJailed
      - alert: CmkmsTombstoned
        expr: max by (job, chain_id) (cmkms_tombstoned) == 1
        labels: {severity: critical}
        annotations:
          summary: The validator is tombstoned on {{ $labels.chain_id }} for a double-sign. Find and stop the other signer.
          runbook: docs/TROUBLESHOOTING.md#CmkmsTombstoned
      - alert: CmkmsDoubleSignPrevented
        # Nothing was signed twice. At the validator's turn each of its nodes proposes a block: that is not counted here.
        expr: sum by (job, chain_id) (increase(cmkms_double_sign_prevented_total{reason="conflict"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: cmkms refused a second vote for {{ $labels.chain_id }} at one height, round and step. Do two nodes disagree?
          runbook: docs/TROUBLESHOOTING.md#CmkmsDoubleSignPrevented
      - alert: CmkmsFuseBlown
        expr: cmkms_fuse_tripped == 1
        labels: {severity: warning}
        annotations:
          summary: The guard of {{ $labels.instance }} is disabled. Read the reason in `cmkms status` first. Delete no file.
          runbook: docs/TROUBLESHOOTING.md#CmkmsFuseBlown
      - alert: CmkmsNoSpareLeft
        expr: >-
          min by (job, chain_id) (cmkms_spare_replicas) == 0
          and sum by (job, chain_id) (cmkms_spare_replicas > bool 0) < 2 and max by (job, chain_id) (cmkms_can_sign) == 1
          and max by (job, chain_id) (cmkms_guards_needed) > 1
          unless on (job) cmkms:maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: If one more replica fails, signing stops for {{ $labels.chain_id }}. `cmkms status` shows which one is missing, and why.
          runbook: docs/TROUBLESHOOTING.md#CmkmsNoSpareLeft
      - alert: CmkmsVotesLost
        expr: >-
          sum by (job, chain_id) (increase(cmkms_sign_requests_total{result="gone"}[10m])) > 0
          unless on (job) cmkms:maintenance
        labels: {severity: warning}
        annotations:
          summary: A node of {{ $labels.chain_id }} gave up waiting for a signature. `cmkms history` shows why.
          runbook: docs/TROUBLESHOOTING.md#CmkmsVotesLost
      - alert: CmkmsHeightsMissed
        # Only while more are missed: the number falls slowly.
        expr: >-
          max by (job, chain_id) (cmkms_heights_missed) > 5
          and max by (job, chain_id) (delta(cmkms_heights_missed[10m])) > 0
          unless on (job) cmkms:maintenance
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the last 100 heights of {{ $labels.chain_id }} have no precommit of this validator. `cmkms history` shows why."
          runbook: docs/TROUBLESHOOTING.md#CmkmsHeightsMissed
      - alert: CmkmsNodeVotesNil
        # Only by replicas that see the node sign.
        expr: max by (job, chain_id) (cmkms_heights_voted_nil and delta(cmkms_last_signed_height[5m]) > 0) > 10
        labels: {severity: warning}
        annotations:
          summary: A node of {{ $labels.chain_id }} votes for no block (nil). It is too slow, or has lost its peers.
          runbook: docs/TROUBLESHOOTING.md#CmkmsNodeVotesNil
      - alert: CmkmsJailIsNear
        # Only while more are missed: the number falls slowly, on some chains for a day.
        expr: >-
          max by (job, chain_id) (cmkms_slashing_missed / cmkms_slashing_may_miss) > 0.5
          and max by (job, chain_id) (delta(cmkms_slashing_missed[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: This validator missed half of the blocks after which {{ $labels.chain_id }} jails it.
          runbook: docs/TROUBLESHOOTING.md#CmkmsJailIsNear
      - alert: CmkmsVotesLate
        expr: >-
          sum by (job) (increase(cmkms_sign_duration_seconds_count[10m]))
          - sum by (job) (increase(cmkms_sign_duration_seconds_bucket{le=~"1(\\.0)?"}[10m])) > 0.5
          unless on (job) cmkms:maintenance
        labels: {severity: warning}
        annotations:
          summary: Signatures took more than a second, and may have missed their round. `cmkms history` shows them.
          runbook: docs/TROUBLESHOOTING.md#CmkmsVotesLate
      - alert: CmkmsAskedForThePast
        expr: sum by (job, chain_id) (increase(cmkms_double_sign_prevented_total{reason=~"regression|held"}[10m])) > 10
        labels: {severity: warning}
        annotations:
          summary: A node of {{ $labels.chain_id }} asks for old heights. It is behind, or was restored from a backup.
          runbook: docs/TROUBLESHOOTING.md#CmkmsAskedForThePast
      - alert: CmkmsReplicaMissing
        expr: max by (job, peer) (cmkms_peer_connected) == 0 unless on (job) cmkms:maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is offline: no other replica is connected to it. Check the process, its log and its network."
          runbook: docs/TROUBLESHOOTING.md#CmkmsReplicaMissing
      - alert: CmkmsDoesNotAnswer
        # Whatever the job is called: what has reported as a replica within a day is one.
        expr: >-
          (up{job=~".*cmkms.*"} or up and on (job, instance) last_over_time(cmkms_build_info[1d])) == 0
          unless on (job) cmkms:maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus. Check the process and its log."
          runbook: docs/TROUBLESHOOTING.md#CmkmsDoesNotAnswer
      - alert: CmkmsGuardOut
        expr: cmkms_guard_armed == 0 unless on (job) cmkms:maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The guard of {{ $labels.instance }} for {{ $labels.chain_id }} does not take part. `cmkms status` shows what to do.
          runbook: docs/TROUBLESHOOTING.md#CmkmsGuardOut
      - alert: CmkmsKeyOut
        expr: cmkms_key_sound == 0 unless on (job) cmkms:maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The key of {{ $labels.chain_id }} does not sign on {{ $labels.instance }}, or is a fallback copy. `cmkms status` shows why.
          runbook: docs/TROUBLESHOOTING.md#CmkmsKeyOut
      - alert: CmkmsDiskSlow
        expr: histogram_quantile(0.5, sum by (le, job, instance) (rate(cmkms_guard_fsync_seconds_bucket[5m]))) > 0.05
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Half of the disk writes on {{ $labels.instance }} take more than 50 ms, and signatures wait for them. What else writes there?
          runbook: docs/TROUBLESHOOTING.md#CmkmsDiskSlow
      - alert: CmkmsSlow
        expr: histogram_quantile(0.99, sum by (le, job) (rate(cmkms_sign_duration_seconds_bucket[10m]))) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: One signature in a hundred takes more than 0.25 s. Check the network between the replicas, their disks and CPU.
          runbook: docs/TROUBLESHOOTING.md#CmkmsSlow
      - alert: CmkmsLeaseMoves
        expr: quantile by (job) (0.5, delta(cmkms_raft_term[15m])) > 5 unless on (job) cmkms:maintenance
        labels: {severity: warning}
        annotations:
          summary: The leader changes again and again. `cmkms history` shows why. Check network and CPU, or set a longer default_ttl.
          runbook: docs/TROUBLESHOOTING.md#CmkmsLeaseMoves
