name: Something is wrong
description: A replica, relay, key server or command does not behave as expected
body:
  - type: markdown
    attributes:
      value: >-
        If this could make a validator double-sign or expose a key, do not file it here. Report it privately as described in SECURITY.md.
        [Troubleshooting](../blob/HEAD/docs/reference/TROUBLESHOOTING.md) explains most messages.
  - type: textarea
    id: what
    attributes:
      label: What did you do, what happened, and what did you expect?
    validations: {required: true}
  - type: textarea
    id: doctor
    attributes:
      label: cmkms doctor
      description: >-
        Run `cmkms version`, `cmkms status` and `cmkms doctor` as the user that runs the replica, and paste the full output. It contains no keys,
        but it does contain addresses and chain IDs, which you may want to redact.
      render: text
    validations: {required: true}
  - type: textarea
    id: log
    attributes:
      label: Log
      description: The output of `journalctl -u cmkms` from around the time of the problem.
      render: text
