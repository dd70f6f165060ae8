- name: Report what a real run would do
  ansible.builtin.debug:
    msg: "{{ _cmkms_changes or 'The installation is up to date.' }}"
  changed_when: _cmkms_changes != []
  vars:
    _cmkms_changes: "{{ _cmkms_possible | selectattr('applies') | map(attribute='change') | list }}"
    _cmkms_possible:
      - applies: "{{ _cmkms_prerequisites.packages != [] }}"
        change: "{{ _cmkms_prerequisites.packages | join(' and ') }} would be installed."
      - applies: "{{ inventory_hostname in _cmkms_broken }}"
        change: The installed cmkms no longer runs, so the cluster was not checked.
      - applies: "{{ _cmkms_needs_install }}"
        change: cmkms {{ _cmkms_version }} would {{ 'replace ' ~ _cmkms_host.installed if _cmkms_host.installed else 'be installed' }}.
      - applies: "{{ _cmkms_is_unfinished and not _cmkms_is_home_missing }}"
        change: A new cluster would be created.
      - applies: "{{ inventory_hostname in _cmkms_upgraded_replicas }}"
        change: The replica would be restarted.
      - applies: "{{ _cmkms_is_node and _cmkms_chain != {} and not _cmkms_is_home_missing and _cmkms_is_relay_outdated }}"
        change: The relay would be {{ 'updated' if _cmkms_host.relay_home == 'complete' else 'installed' }}.

- name: Check the existing cluster
  ansible.builtin.include_tasks: "{{ 'missing_home.yaml' if _cmkms_is_home_missing else 'health.yaml' }}"
  when: _cmkms_broken == [] and (_cmkms_is_home_missing or not _cmkms_is_unfinished)
