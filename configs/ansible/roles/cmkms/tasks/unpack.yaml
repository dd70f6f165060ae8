# The apt and dnf modules need bindings for the default Python, which an operating system upgrade may have removed.
- name: Install the missing packages
  ansible.builtin.command:
    argv: [sh, -c, "{{ _cmkms_prerequisites.command }}"]
  register: _cmkms_installation
  changed_when: _cmkms_installation.rc == 0
  failed_when: false
  when: _cmkms_prerequisites.packages != []

- name: Stop if a package is unavailable
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} needs {{ _cmkms_prerequisites.packages | join(' and ') }}, but the installation failed. Check
      the host's package repositories. {{ _cmkms_installation.stderr_lines[-3:] | join(' ') }}
  when: _cmkms_installation.rc | default(0) != 0

- name: Unpack the archive
  ansible.builtin.unarchive:
    src: "{{ _cmkms_archive }}"
    dest: "{{ _cmkms_release | dirname }}"
    creates: "{{ _cmkms_release }}/.unpacked"

- name: Mark the archive as completely unpacked
  ansible.builtin.command:
    argv: [touch, "{{ _cmkms_release }}/.unpacked"]
    creates: "{{ _cmkms_release }}/.unpacked"
