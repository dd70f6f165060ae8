# Alertmanager configuration for the rules in alerts.yaml, kms-alerts.yaml and heartbeat.yaml. It needs Alertmanager 0.28 or
# later. Critical alerts go to PagerDuty and to chat, and warnings go only to chat.
#
#   1. Under `receivers`, delete the `..._configs` block of each service that you do not use. Keep the `- name:` lines.
#   2. Put the secret for each remaining service in the file that its block names, readable only by Alertmanager's user.
#   3. Check the result with `amtool check-config alertmanager.yaml`, and reload Alertmanager.
#   4. That check does not read the secrets, so send a test alert, which pages whoever is on call:
#      amtool --alertmanager.url=http://127.0.0.1:9093 alert add Test severity=critical --annotation=summary=Test
#
# Messages are plain text, so that a name such as kava_2222-10 is never mistaken for markup.
route:
  # If PagerDuty is your only service, change this to `pagerduty` to receive warnings there too.
  receiver: chat
  # Grouping by name gives each alert its own incident, so that an acknowledged outage cannot hide a double-sign risk.
  group_by: [alertname, job, chain_id]
  repeat_interval: 12h
  routes:
    - matchers: ['alertname="CmkmsHeartbeat"']
      receiver: heartbeat
      group_wait: 0s
      group_interval: 10s
      repeat_interval: 1m
    - matchers: ['severity="critical"']
      group_wait: 5s
      group_interval: 1m
      repeat_interval: 1h
      routes:
        - {receiver: pagerduty, continue: true}
        - {receiver: chat}
    # These warnings look back up to 15 minutes, so one fault raises several of them, at different times and after its repair.
    # The first one is sent as usual. The rest join its group, whose next message waits until they should all have ended.
    - matchers: ['alertname=~"CmkmsVotesLate|CmkmsVotesLost|CmkmsSlow|CmkmsLeaseMoves|CmkmsHeightsMissed"']
      group_by: [job]
      group_interval: 30m

receivers:
  - name: pagerduty
    pagerduty_configs:
      # The integration key of an Events API v2 integration.
      - routing_key_file: /etc/alertmanager/secrets/pagerduty-routing-key
        severity: '{{ if eq .CommonLabels.severity "critical" }}critical{{ else }}warning{{ end }}'
        description: '{{ (index .Alerts 0).Labels.alertname }}:{{ range .Alerts.Firing }} {{ .Annotations.summary }}{{ end }}'
        group: '{{ .GroupLabels.job }}'
        details:
          help: cmkms explain {{ (index .Alerts 0).Labels.alertname }}

  - name: chat
    telegram_configs:
      - bot_token_file: /etc/alertmanager/secrets/telegram-bot-token
        # Replace this with the ID of your chat, and add the bot to that chat.
        chat_id: -1
        parse_mode: ""
        message: |-
          [{{ if .Alerts.Firing }}{{ .CommonLabels.severity }}{{ else }}resolved{{ end }}] {{ (index .Alerts 0).Labels.alertname }}
          {{ range .Alerts }}{{ if eq .Status "resolved" }}Resolved: {{ end }}{{ .Annotations.summary }}
          {{ end }}{{ with .GroupLabels.job }}Job: {{ . }}
          {{ end }}Help: cmkms explain {{ (index .Alerts 0).Labels.alertname }}

    discord_configs:
      - webhook_url_file: /etc/alertmanager/secrets/discord-webhook-url
        title: '[{{ if .Alerts.Firing }}{{ .CommonLabels.severity }}{{ else }}resolved{{ end }}] {{ (index .Alerts 0).Labels.alertname }}'
        # Discord always renders Markdown, so escape it.
        message: |-
          {{ define "escape" }}{{ reReplaceAll "[][\\\\*_~|`<>#]" "\\$0" . }}{{ end -}}
          {{ range .Alerts }}{{ if eq .Status "resolved" }}Resolved: {{ end }}{{ template "escape" .Annotations.summary }}
          {{ end }}{{ with .GroupLabels.job }}Job: {{ template "escape" . }}
          {{ end }}Help: cmkms explain {{ (index .Alerts 0).Labels.alertname }}

    slack_configs:
      # The URL of an incoming webhook, which also determines the channel.
      - api_url_file: /etc/alertmanager/secrets/slack-webhook-url
        send_resolved: true
        title: &title '[{{ if .Alerts.Firing }}{{ .CommonLabels.severity }}{{ else }}resolved{{ end }}] {{ (index .Alerts 0).Labels.alertname }}'
        fallback: *title
        # Leaving `text` out of this list turns off its formatting, but Slack still reads <...> as a link or mention.
        mrkdwn_in: [pretext]
        text: |-
          {{ define "escape" }}{{ . | reReplaceAll "&" "&amp;" | reReplaceAll "<" "&lt;" | reReplaceAll ">" "&gt;" }}{{ end -}}
          {{ range .Alerts }}{{ if eq .Status "resolved" }}Resolved: {{ end }}{{ template "escape" .Annotations.summary }}
          {{ end }}{{ with .GroupLabels.job }}Job: {{ template "escape" . }}
          {{ end }}Help: cmkms explain {{ (index .Alerts 0).Labels.alertname }}

  # The dead man's switch. This URL is called about once a minute while Prometheus and Alertmanager are working. Use a
  # heartbeat service outside your own infrastructure, and have it page you after five minutes without a call.
  - name: heartbeat
    webhook_configs:
      - url_file: /etc/alertmanager/secrets/heartbeat-url
        # A call to report that the heartbeat has stopped would count as another heartbeat.
        send_resolved: false
