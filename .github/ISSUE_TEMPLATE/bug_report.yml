name: Bug report
description: Something fails, or does not work as the manual says.
body:
  - type: markdown
    attributes:
      value: >-
        Issues are public. Remove passwords, tokens and addresses that you do not want to publish.
        For a vulnerability, follow SECURITY.md instead.
  - type: textarea
    id: problem
    attributes:
      label: What happened
      description: The commands or steps, what you expected, and the complete error message.
    validations:
      required: true
  - type: textarea
    id: setup
    attributes:
      label: Versions and cluster
      description: The output of `kvorum --version`, the Debian release, the number of nodes and the storage types.
    validations:
      required: true
  - type: textarea
    id: selftest
    attributes:
      label: Self-test
      description: >-
        The output of `kvorum selftest`, run as root on a node. It creates small temporary guests.
        If it cannot run, give its error message and the output of `kvorum doctor`.
      render: text
    validations:
      required: true
  - type: textarea
    id: logs
    attributes:
      label: Logs
      description: For a failed task, `kvorum task log UPID`. For the daemons, `journalctl -u 'kvorum-*' --since -1h`.
      render: text
