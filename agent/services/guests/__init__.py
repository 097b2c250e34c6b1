"""gRPC services for VMs and containers: lifecycle, disks, snapshots, consoles, devices and migration.

The commands are in `kvorum.cli.guests`.
"""
