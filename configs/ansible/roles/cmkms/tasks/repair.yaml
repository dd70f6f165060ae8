# An operating system upgrade that replaces Python breaks the installed program. A replica that is still running is not
# restarted, and a service that an operator has stopped stays stopped.
- name: Reinstall cmkms
  when: inventory_hostname in _cmkms_broken
  block:
    - name: Unpack the release
      ansible.builtin.import_tasks: unpack.yaml

    - name: Reinstall the program
      ansible.builtin.command: "{{ _cmkms_release }}/install.sh {{ '' if _cmkms_is_replica else '/opt/cmkms' }}"
      register: _cmkms_reinstalled
      changed_when: true

    # If one still does not start, the check for stopped services reports it.
    - name: Wait for the services that systemd keeps restarting
      ansible.builtin.command:
        argv: [timeout, "30", sh, -c, "until systemctl --quiet is-active {{ item }}; do sleep 1; done"]
      loop: "{{ _cmkms_host.restarting }}"
      changed_when: false
      failed_when: false

- name: Inspect the hosts again
  ansible.builtin.import_tasks: inspect.yaml
