terraform {
  required_providers {
    proxmox = { source = "telmate/proxmox" }
  }
}

provider "proxmox" { pm_tls_insecure = true }

variable "node" { type = string }
variable "memory" { default = 256 }

resource "proxmox_pool" "shop" {
  poolid  = "telmate"
  comment = "Managed"
}

resource "proxmox_vm_qemu" "web" {
  target_node            = var.node
  vmid                   = 301
  name                   = "telmate-web"
  vm_state               = "running"
  clone                  = "source"
  pool                   = proxmox_pool.shop.poolid
  tags                   = "a;b"
  memory                 = var.memory
  scsihw                 = "virtio-scsi-pci"
  boot                   = "order=scsi0"
  define_connection_info = false
  os_type                = "cloud-init"
  ciuser                 = "admin"
  ipconfig0              = "ip=10.77.0.221/24"

  startup_shutdown {}
  cpu { type = "qemu64" }
  serial { id = 0 }

  network {
    id     = 0
    model  = "virtio"
    bridge = "vmbr0"
  }

  disks {
    scsi {
      scsi0 {
        disk {
          storage = "local"
          size    = "4G"
          format  = "qcow2"
        }
      }
    }
    ide {
      ide2 {
        cloudinit { storage = "local" }
      }
    }
  }
}

resource "proxmox_lxc" "box" {
  target_node  = var.node
  vmid         = 302
  hostname     = "telmate-box"
  ostemplate   = "local:vztmpl/busybox.tar.gz"
  pool         = proxmox_pool.shop.poolid
  memory       = var.memory
  unprivileged = true
  start        = true

  rootfs {
    storage = "local"
    size    = "1G"
  }

  network {
    name   = "eth0"
    bridge = "vmbr0"
    ip     = "10.77.0.222/24"
  }
}
