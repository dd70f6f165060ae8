# Prometheus alerting rules for cmkms; add this file to `rule_files`. Use one job per cluster that scrapes all of its replicas.
# The job can have any name, such as "cmkms" or "validators/cmkms". To be paged within ten blocks or one minute,
# whichever is later, scrape every 10 s. The rules also work with the default of one minute, but page that much later.
#
# `critical` means that signing has stopped or the key is at risk, and `warning` means that signing still works. A maintenance
# window (`cmkms maintenance on`) silences the warnings that planned work causes. It does not silence critical alerts, or
# warnings about slow disks, slow signing or a node.
#
# A compromised replica can report anything, so a healthy report counts only if another replica agrees or none reports a
# problem.
#
# The `runbook` annotation explains what to do, as does `cmkms explain ALERT`. alertmanager.yaml delivers these alerts to
# PagerDuty, Telegram, Discord or Slack.
groups:
  - name: cmkms
    interval: 5s
    rules:
      - record: cmkms:maintenance
        # Every responding replica knows about the window. One that is down does not, and counts only if no other responds.
        expr: >-
          (min by (job) (cmkms_maintenance_until_seconds)
          or min by (job) (last_over_time(cmkms_maintenance_until_seconds[1d]))) > time()
      - record: cmkms:scraped_in_maintenance
        # A warning that looks back would fire for planned work as soon as the window ends. While its range overlaps a window, it
        # therefore adds up the changes between scrapes instead, and skips those with either scrape inside the window.
        expr: cmkms_maintenance_until_seconds > timestamp(cmkms_maintenance_until_seconds)
      - record: cmkms:another_signer_confirmed
        # CmkmsAnotherSigner then replaces the pages about its consequences. One replica can raise it, but cannot hide the others.
        expr: sum by (job, chain_id) (cmkms_another_signer) >= 2 or min by (job, chain_id) (cmkms_another_signer) == 1
      - record: cmkms:before_cut_over
        # The cluster is not activated and no node is sending it requests, so another signer is still in use.
        expr: max by (job, chain_id) (cmkms_activated) == 0 unless sum by (job, chain_id) (cmkms_privval_connected) > 0
      - alert: CmkmsCannotSign
        # Offline replicas report nothing, so remember their chains for a day. A chain that responding replicas no longer
        # report has been removed.
        expr: >-
          (min by (job, chain_id) (cmkms_can_sign) == 0 and sum by (job, chain_id) (cmkms_can_sign) < 2)
          unless cmkms:before_cut_over unless cmkms:another_signer_confirmed
          or max by (job, chain_id) (last_over_time(cmkms_can_sign[1d]) and on (job, instance) up == 0) * 0
          unless max by (job, chain_id) (cmkms_can_sign)
          or max by (job, chain_id) (last_over_time(cmkms_can_sign[1d])) * 0
          unless max by (job, chain_id) (cmkms_can_sign) unless on (job) up == 1
          or absent(last_over_time(cmkms_can_sign[1d]))
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Signing has stopped for {{ $labels.chain_id }}. Run `cmkms status` on any replica. If none responds, none is running.
          runbook: docs/INCIDENTS.md#missing-blocks
      - alert: CmkmsAnotherSigner
        # This needs no `for`: a node that is down or restarting does not set the metric.
        expr: max by (job, chain_id) (cmkms_another_signer) == 1
        labels: {severity: critical}
        annotations:
          summary: "DANGER, double-sign risk: another signer may be using the key for {{ $labels.chain_id }}. Stop it now. `cmkms status` shows where."
          runbook: docs/INCIDENTS.md#danger-another-signer
      - alert: CmkmsMissingBlocks
        # The cause is not a label, because the alert would then start over whenever the cause changed.
        # The 30 s that a node may take to restart count from the first miss, whereas `for` would count from its detection.
        expr: >-
          max by (job, chain_id) (cmkms_missing_blocks unless ignoring (cause) cmkms_missing_blocks_seconds < 30)
          unless cmkms:before_cut_over unless cmkms:another_signer_confirmed
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.chain_id }} has committed {{ $value }} blocks without this validator's vote.
            {{ with printf "topk(1, count by (cause) (cmkms_missing_blocks{job=%q,chain_id=%q}))" $labels.job $labels.chain_id | query -}}
            The cause is {{ . | first | label "cause" }}.{{ end }} `cmkms status` shows what to do.
          runbook: docs/INCIDENTS.md#missing-blocks
      - alert: CmkmsSignsNothing
        # The second condition covers releases that do not report `cmkms_signing_overdue`.
        expr: >-
          (max by (job, chain_id) (cmkms_signing_overdue) == 1 and sum by (job, chain_id) (1 - cmkms_signing_overdue) < 2
          or min by (job, chain_id) (delta(cmkms_last_signed_height[5m]) and cmkms_last_signed_height offset 5m) == 0
          and sum by (job, chain_id) (delta(cmkms_last_signed_height[5m]) > bool 0) < 2
          unless on (job, chain_id) cmkms_signing_overdue)
          unless cmkms:before_cut_over unless cmkms:another_signer_confirmed unless max by (job, chain_id) (cmkms_in_validator_set) == 0
        labels: {severity: critical}
        annotations:
          summary: Nothing new is being signed for {{ $labels.chain_id }}, and the chain is not known to be halted. `cmkms status` shows why.
          runbook: docs/INCIDENTS.md#chain-halted
      - alert: CmkmsChainHalted
        expr: max by (job, chain_id) (cmkms_inclusion{state="not-due"} unless ignoring (state) cmkms_in_validator_set == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.chain_id }} is halted or idle, and is not waiting for this validator."
          runbook: docs/INCIDENTS.md#chain-halted
      - alert: CmkmsDegraded
        # A faulty node gets an alert of its own. Its reason is not a label, because a broken node can alternate between several.
        expr: >-
          (max by (job, chain_id, code, addr) (label_replace(cmkms_node_faulty, "code", "spare-node", "", ""))
          or on (job, chain_id, code)
          max by (job, chain_id, code) (cmkms_warning{code!~"misses-shared|node-gave-up|awaiting-proof|confirmation-needed|no-sentry"}))
          unless on (job) cmkms:maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            The validator on {{ $labels.chain_id }} has the problem {{ $labels.code }}
            {{- with printf "cmkms_node_faulty{job=%q,chain_id=%q,addr=%q}" $labels.job $labels.chain_id $labels.addr | query }}:
            the node at {{ $labels.addr }} counts as {{ . | first | label "reason" }}{{ end }}. `cmkms status` shows what to do.
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsDegraded
      - alert: CmkmsNoNode
        expr: sum by (job, chain_id) (cmkms_privval_connected) == 0 unless cmkms:before_cut_over unless cmkms:another_signer_confirmed
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No node is connected for {{ $labels.chain_id }}. `cmkms status` shows why.
          runbook: docs/INCIDENTS.md#missing-blocks
      - alert: CmkmsNoValidator
        expr: >-
          (min by (job, chain_id) (cmkms_in_validator_set) == 0 and sum by (job, chain_id) (cmkms_in_validator_set) < 2)
          unless cmkms:before_cut_over
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The validator is not in the validator set of {{ $labels.chain_id }}. `cmkms status` shows why.
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsNoValidator
      - alert: CmkmsJailed
        expr: max by (job, chain_id) (cmkms_jailed) == 1 unless max by (job, chain_id) (cmkms_tombstoned) == 1
        labels: {severity: critical}
        annotations:
          summary: The validator is jailed on {{ $labels.chain_id }}. `cmkms status` shows when it can be unjailed.
          runbook: docs/INCIDENTS.md#jailed
      - alert: CmkmsTombstoned
        expr: max by (job, chain_id) (cmkms_tombstoned) == 1
        labels: {severity: critical}
        annotations:
          summary: The validator was tombstoned on {{ $labels.chain_id }} for double-signing. Find and stop the other signer.
          runbook: docs/INCIDENTS.md#jailed
      - alert: CmkmsDoubleSignPrevented
        # No double-sign occurred. Conflicting proposals are excluded, because each of a validator's nodes proposes its own block.
        expr: sum by (job, chain_id) (increase(cmkms_double_sign_prevented_total{reason="conflict"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: cmkms refused a conflicting vote for {{ $labels.chain_id }}. Check whether two of its nodes disagree.
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsDoubleSignPrevented
      - alert: CmkmsFuseBlown
        expr: cmkms_fuse_tripped == 1
        labels: {severity: warning}
        annotations:
          summary: The guard on {{ $labels.instance }} is disabled. Check the reason in `cmkms status`, and do not delete any files.
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsFuseBlown
      - alert: CmkmsNoSpareLeft
        expr: >-
          min by (job, chain_id) (cmkms_spare_replicas) == 0
          and sum by (job, chain_id) (cmkms_spare_replicas > bool 0) < 2 and max by (job, chain_id) (cmkms_can_sign) == 1
          and max by (job, chain_id) (cmkms_guards_needed) > 1
          unless on (job) cmkms:maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: If one more replica fails, signing stops for {{ $labels.chain_id }}. `cmkms status` shows which one is missing and why.
          runbook: docs/INCIDENTS.md#host-lost
      - alert: CmkmsVotesLost
        expr: >-
          sum by (job, chain_id) (
            increase(cmkms_sign_requests_total{result="gone"}[10m]) unless on (job) last_over_time(cmkms:maintenance[11m])
            or sum_over_time((
              cmkms_sign_requests_total{result="gone"} - cmkms_sign_requests_total{result="gone"} offset 5s > 0
              unless on (job, instance) (cmkms_maintenance_until_seconds > time() or cmkms:scraped_in_maintenance offset 5s)
            )[10m:5s])
          ) > 0
          unless on (job) cmkms:maintenance
        labels: {severity: warning}
        annotations:
          summary: A node on {{ $labels.chain_id }} timed out waiting for a signature. `cmkms history` shows why.
          runbook: docs/INCIDENTS.md#missing-blocks
      - alert: CmkmsHeightsMissed
        # Fire only while the count is rising, because it falls slowly.
        expr: >-
          max by (job, chain_id) (cmkms_heights_missed) > 5
          and max by (job, chain_id) (
            delta(cmkms_heights_missed[10m]) unless on (job) last_over_time(cmkms:maintenance[11m])
            or sum_over_time((
              cmkms_heights_missed - cmkms_heights_missed offset 5s > 0
              unless on (job, instance) (cmkms_maintenance_until_seconds > time() or cmkms:scraped_in_maintenance offset 5s)
            )[10m:5s]) > 5
          ) > 0
          unless on (job) cmkms:maintenance
        labels: {severity: warning}
        annotations:
          summary: "This validator's precommit is missing from {{ $value }} of the last 100 heights on {{ $labels.chain_id }}. `cmkms history` shows why."
          runbook: docs/INCIDENTS.md#missing-blocks
      - alert: CmkmsNodeVotesNil
        # Count only replicas that see the node's signatures.
        expr: max by (job, chain_id) (cmkms_heights_voted_nil and delta(cmkms_last_signed_height[5m]) > 0) > 10
        labels: {severity: warning}
        annotations:
          summary: A node on {{ $labels.chain_id }} is voting nil. It is too slow or has lost its peers.
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsNodeVotesNil
      - alert: CmkmsJailIsNear
        # Fire only while the count is rising, because on some chains it takes a day to fall.
        expr: >-
          max by (job, chain_id) (cmkms_slashing_missed / cmkms_slashing_may_miss) > 0.5
          and max by (job, chain_id) (delta(cmkms_slashing_missed[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: This validator has missed half as many blocks as it takes to be jailed on {{ $labels.chain_id }}.
          runbook: docs/INCIDENTS.md#missing-blocks
      - alert: CmkmsVotesLate
        expr: >-
          sum by (job) (
            increase(cmkms_sign_duration_seconds_count[10m])
            - ignoring (le) increase(cmkms_sign_duration_seconds_bucket{le=~"1(\\.0)?"}[10m])
            unless on (job) last_over_time(cmkms:maintenance[11m])
            or sum_over_time((
              cmkms_sign_duration_seconds_count - cmkms_sign_duration_seconds_count offset 5s - ignoring (le)
              (cmkms_sign_duration_seconds_bucket{le=~"1(\\.0)?"} - cmkms_sign_duration_seconds_bucket{le=~"1(\\.0)?"} offset 5s) > 0
              unless on (job, instance) (cmkms_maintenance_until_seconds > time() or cmkms:scraped_in_maintenance offset 5s)
            )[10m:5s])
          ) > 0.5
          unless on (job) cmkms:maintenance
        labels: {severity: warning}
        annotations:
          summary: Signatures took more than a second and may have missed their round. `cmkms history` lists them.
          runbook: docs/INCIDENTS.md#missing-blocks
      - alert: CmkmsAskedForThePast
        expr: sum by (job, chain_id) (increase(cmkms_double_sign_prevented_total{reason=~"regression|held"}[10m])) > 10
        labels: {severity: warning}
        annotations:
          summary: A node on {{ $labels.chain_id }} is requesting old heights. It is behind or was restored from a backup.
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsAskedForThePast
      - alert: CmkmsReplicaMissing
        expr: max by (job, peer) (cmkms_peer_connected) == 0 unless on (job) cmkms:maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is offline: no other replica is connected to it. Check the process, its log and its network."
          runbook: docs/INCIDENTS.md#host-lost
      - alert: CmkmsDoesNotAnswer
        # Treat any target that reported as a replica within the last day as one, whatever its job is called.
        expr: >-
          (up{job=~".*cmkms.*"} or up and on (job, instance) last_over_time(cmkms_build_info[1d])) == 0
          unless on (job) cmkms:maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}. Check the process and its log."
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsDoesNotAnswer
      - alert: CmkmsGuardOut
        expr: cmkms_guard_armed == 0 unless on (job) cmkms:maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The guard on {{ $labels.instance }} is not taking part in the quorum for {{ $labels.chain_id }}. `cmkms status` shows what to do.
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsGuardOut
      - alert: CmkmsKeyOut
        expr: cmkms_key_sound == 0 unless on (job) cmkms:maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot sign with the key for {{ $labels.chain_id }}, cannot renew its credentials, or is using the fallback copy. `cmkms status` shows why."
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsKeyOut
      - alert: CmkmsSentryDown
        # Each replica needs its own view of a sentry after a reboot, so one that has lost it is enough.
        expr: min by (job, chain_id, endpoint) (cmkms_rpc_up) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.endpoint }} of {{ $labels.chain_id }} is down or behind. Do not reboot a replica until it is back."
          runbook: docs/INCIDENTS.md#sentry-down
      - alert: CmkmsNoSentry
        expr: max by (job, chain_id) (cmkms_warning{code="no-sentry"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "`rpc` lists no sentry for {{ $labels.chain_id }}, so a reboot costs more blocks or needs a confirmation. Add one."
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsNoSentry
      - alert: CmkmsDiskFull
        expr: cmkms_disk_ok == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The disk on {{ $labels.instance }} is nearly full or cannot be written. Free up space outside the home.
          runbook: docs/INCIDENTS.md#disk-full
      - alert: CmkmsDiskSlow
        expr: histogram_quantile(0.5, sum by (le, job, instance) (rate(cmkms_guard_fsync_seconds_bucket[5m]))) > 0.05
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The median disk write on {{ $labels.instance }} takes over 50 ms, which delays signatures. Check what else is writing to the disk.
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsDiskSlow
      - alert: CmkmsSlow
        expr: histogram_quantile(0.99, sum by (le, job) (rate(cmkms_sign_duration_seconds_bucket[10m]))) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The 99th percentile of signing latency is above 0.25 s. Check the replicas' network, disks and CPU.
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsSlow
      - alert: CmkmsLeaseMoves
        expr: >-
          quantile by (job) (0.5,
            delta(cmkms_raft_term[15m]) unless on (job) last_over_time(cmkms:maintenance[16m])
            or sum_over_time((
              cmkms_raft_term - cmkms_raft_term offset 5s
              unless on (job, instance) (cmkms_maintenance_until_seconds > time() or cmkms:scraped_in_maintenance offset 5s)
            )[15m:5s])
          ) > 5
          unless on (job) cmkms:maintenance
        labels: {severity: warning}
        annotations:
          summary: The leader keeps changing. `cmkms history` shows why. Check the network and CPU, or increase default_ttl.
          runbook: docs/reference/TROUBLESHOOTING.md#CmkmsLeaseMoves
