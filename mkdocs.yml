# The manual that each node serves at /manual/. `make web` builds it.
site_name: Kvorum manual
site_dir: gateway/static/manual
use_directory_urls: false
strict: true
theme: { name: null, custom_dir: web/manual }
hooks: [web/manual/hooks.py]
plugins: [search]
exclude_docs: examples/
not_in_nav: |
  search.md
  adr/
validation: { omitted_files: warn, anchors: warn, unrecognized_links: warn }
nav:
  - Contents: index.md
  - Start:
      - operating/getting-started.md
      - operating/installer.md
      - operating/install.md
      - operating/from-proxmox.md
      - operating/web-ui.md
      - operating/selftest.md
  - Guests:
      - operating/guests.md
      - operating/vm-hardware.md
      - operating/cloud-init.md
      - operating/containers.md
      - operating/importing.md
      - operating/consoles.md
      - operating/snapshots.md
  - Storage and backup:
      - operating/storage.md
      - operating/ceph.md
      - operating/disks.md
      - operating/trash.md
      - operating/backup.md
      - operating/incremental-backup.md
  - Network and firewall:
      - operating/network.md
      - operating/firewall.md
  - Cluster:
      - operating/nodes.md
      - operating/node-administration.md
      - operating/config-files.md
      - operating/certificates.md
      - operating/migration.md
      - operating/replication.md
      - operating/ha.md
      - operating/updates.md
      - operating/upgrading.md
  - Access and quotas:
      - operating/access.md
      - operating/quotas.md
  - Monitoring and troubleshooting:
      - operating/troubleshooting.md
      - operating/monitoring.md
      - operating/tasks.md
  - Automation:
      - operating/cli.md
      - operating/api.md
      - api.md
      - operating/proxmox-commands.md
      - operating/compatibility.md
  - Reference:
      - Commands:
          - commands/guests.md
          - commands/cluster.md
          - commands/storage.md
          - commands/access.md
          - commands/monitoring.md
          - commands/configuration.md
          - commands/client-and-tools.md
      - reference/guest-options.md
      - reference/storage-options.md
      - reference/backup-options.md
      - reference/datacenter-options.md
      - Details and limits:
          - reference/limits-guests.md
          - reference/limits-storage.md
          - reference/limits-backup.md
          - reference/limits-network.md
          - reference/limits-firewall.md
          - reference/limits-cluster.md
          - reference/limits-ha.md
          - reference/limits-access.md
          - reference/limits-monitoring.md
          - reference/limits-web-ui.md
      - reference/privileges.md
      - reference/rest-routes.md
      - reference/host.md
      - reference/answer-file.md
      - reference/python.md
      - glossary.md
      - Upgrade notes:
          - upgrading/0.4.0.md
          - upgrading/0.3.0.md
          - upgrading/0.2.0.md
          - upgrading/mixed-versions.md
      - Internals:
          - architecture.md
          - internals/access.md
          - internals/clusterfs.md
          - internals/compatibility.md
          - internals/gateway.md
          - internals/guest-model.md
          - internals/life-test.md
          - internals/guests-kvm.md
          - internals/guests-lxc.md
          - internals/ha-placement.md
          - internals/ha.md
          - internals/host-tests.md
          - internals/incremental-backup.md
          - internals/installer.md
          - internals/lab.md
          - internals/membership.md
          - internals/migration.md
          - internals/monitoring.md
          - internals/performance.md
          - internals/qualification.md
          - internals/raft-changes.md
          - internals/replication.md
          - internals/storage.md
          - internals/tasks.md
          - internals/updates.md
          - internals/web-ui.md
