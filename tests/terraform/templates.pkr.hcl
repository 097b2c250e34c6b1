variable "node" { type = string }
variable "iso" { type = string }

source "proxmox-iso" "installed" {
  node                     = var.node
  insecure_skip_tls_verify = true
  vm_id                    = 401
  template_name            = "from-iso"
  memory                   = 64
  communicator             = "none"
  qemu_agent               = false
  boot                     = "order=ide2;scsi0"
  boot_wait                = "1s"
  boot_command             = ["a<enter>"]
  cloud_init               = true
  cloud_init_storage_pool  = "local"

  boot_iso {
    type             = "ide"
    index            = 2
    iso_url          = var.iso
    iso_checksum     = "none"
    iso_storage_pool = "local"
    unmount          = true
  }

  disks {
    type         = "scsi"
    disk_size    = "1G"
    storage_pool = "local"
  }

  network_adapters {
    model  = "virtio"
    bridge = "vmbr0"
  }
}

source "proxmox-clone" "cloned" {
  node                     = var.node
  insecure_skip_tls_verify = true
  vm_id                    = 402
  template_name            = "from-clone"
  clone_vm                 = "source"
  memory                   = 256
  scsi_controller          = "virtio-scsi-pci"
  communicator             = "none"
  boot_wait                = "1s"
}

build {
  sources = ["source.proxmox-iso.installed"]

  # No installer runs that could answer the power button.
  provisioner "shell-local" { inline = ["kvorum vm stop 401"] }
}

build {
  sources = ["source.proxmox-clone.cloned"]

  provisioner "shell-local" { inline = ["until kvorum vm log 402 | grep -q COUNT; do sleep 1; done"] }
}
