- name: Check the variables
  ansible.builtin.assert:
    that: _cmkms_problems == []
    fail_msg: "{{ _cmkms_problems | join(' ') }}"
    quiet: true
  vars:
    _cmkms_problems: "{{ (_cmkms_hosts | cmkms_review).problems }}"
  run_once: true

- name: Check the hosts
  ansible.builtin.set_fact:
    _cmkms_obstacles: "{{ _cmkms_checks | rejectattr('ok') | map(attribute='problem') | list + _cmkms_prerequisites.problems }}"
  vars:
    _cmkms_is_founder: "{{ _cmkms_is_replica and _cmkms_is_new_cluster }}"
    _cmkms_checks:
      - ok: "{{ ansible_facts.service_mgr == 'systemd' }}"
        problem: "{{ inventory_hostname }} does not run systemd, which the playbook requires."
      - ok: "{{ not _cmkms_is_node or _cmkms_host.has_node_user }}"
        problem: >-
          {{ inventory_hostname }} has no user {{ _cmkms_host.node_user }}. Create it, or set cmkms_node_user to the account that
          runs the node.
      - ok: "{{ (_cmkms_host.installed or '0') is version(_cmkms_version, '<=', version_type='pep440') }}"
        problem: >-
          {{ inventory_hostname }} has cmkms {{ _cmkms_host.installed }}, which is newer than {{ _cmkms_archive }}.
          The playbook does not downgrade, so set cmkms_archive to a newer archive.
      - ok: "{{ not _cmkms_host.is_installed_manually }}"
        problem: /opt/cmkms on {{ inventory_hostname }} was installed manually. Run the archive's `install.sh --upgrade` there to take it over.
      - ok: "{{ not _cmkms_is_replica or not _cmkms_host.has_foreign_unit }}"
        problem: /etc/systemd/system/cmkms.service on {{ inventory_hostname }} starts a different program. Rename that service first.
      - ok: "{{ _cmkms_host.config_error is undefined }}"
        problem: >-
          The config.toml of cmkms on {{ inventory_hostname }} is invalid, so the service could not restart:
          {{ _cmkms_host.config_error | default('') }}. Correct the file.
      - ok: >-
          {{ not _cmkms_is_replica or _cmkms_host.home == 'complete' or _cmkms_cluster_settings.allow_unsafe_disk | default(false)
             or _cmkms_host.file_system is not match('tmpfs|ramfs|overlay|aufs|nfs|cifs|smb|ceph|fuse|v9fs') }}
        problem: >-
          {{ _cmkms_home }} on {{ inventory_hostname }} is on {{ _cmkms_host.file_system }}, which can lose the record of what
          was signed. Mount a local ext4 or XFS disk there.
      - ok: "{{ not _cmkms_is_founder or cmkms_key_file is truthy or _cmkms_wants_shares }}"
        problem: Set cmkms_key_file to the validator's priv_validator_key.json, or set cmkms_shares to true to generate a new key.
      - ok: "{{ not _cmkms_is_founder or cmkms_key_file is falsy or _cmkms_key_path is file }}"
        # The value is not shown, because it could be a key in a form that validate.yaml does not recognize.
        problem: >-
          cmkms_key_file does not name a file. Set it to the path of the validator's priv_validator_key.json, either absolute
          or relative to {{ inventory_dir }}.
      - ok: "{{ not _cmkms_is_founder or _cmkms_listed_nodes != [] or 'validator_addr' in _cmkms_cluster_settings }}"
        problem: List the validator's host in the cmkms_nodes group.

- name: Stop if the remaining checks cannot run
  ansible.builtin.import_tasks: report.yaml
  when: _cmkms_is_replica_unfit or _cmkms_broken != []
