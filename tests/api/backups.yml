# Backups, with the job from by_ansible.py. Each task is a check of `make test-api`.
- hosts: localhost
  gather_facts: false
  ignore_errors: true
  tasks:
    - name: back up guests on two nodes
      community.proxmox.proxmox_backup:
        {mode: include, vmids: [100, 101], storage: shared, compress: zstd, retention: keep-last=1, wait: true, wait_timeout: 120}
    - name: add a guest to a backup job
      community.proxmox.proxmox_backup_schedule: {vm_id: "101", backup_id: ansible, state: present}
    - name: list the guest's backup jobs
      community.proxmox.proxmox_backup_info: {vm_id: "101"}
      register: found
      failed_when: found.failed | default(false) or found.backup_info[0].id != 'ansible'
