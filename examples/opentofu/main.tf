# A cloud image, a template, three VMs with cloud-init and a container.
# The provider reads PROXMOX_VE_ENDPOINT and PROXMOX_VE_API_TOKEN from the environment.

terraform {
  required_providers {
    proxmox = { source = "bpg/proxmox", version = ">= 0.111" }
  }
}

variable "node" { type = string }
variable "ssh_key" { type = string }

variable "image_url" {
  description = "A cloud image in qcow2 format"
  type        = string
}

variable "template_url" {
  description = "A container template, such as NAME.tar.zst"
  type        = string
}

variable "storage" {
  description = "Needs the content types import, vztmpl, images and rootdir"
  default     = "local"
}

variable "bridge" { default = "vmbr0" }

variable "network" {
  description = "The gateway has its first address. The guests get addresses 201 to 203 and 210"
  type        = string
}

locals {
  prefix  = split("/", var.network)[1]
  gateway = cidrhost(var.network, 1)
}

resource "proxmox_download_file" "image" {
  node_name    = var.node
  datastore_id = var.storage
  content_type = "import"
  url          = var.image_url
  file_name    = "example.qcow2"
}

resource "proxmox_download_file" "template" {
  node_name    = var.node
  datastore_id = var.storage
  content_type = "vztmpl"
  url          = var.template_url
}

resource "proxmox_virtual_environment_vm" "template" {
  node_name = var.node
  vm_id     = 9000
  name      = "example-template"
  template  = true
  started   = false

  memory { dedicated = 512 }
  network_device { bridge = var.bridge }
  serial_device {}

  disk {
    datastore_id = var.storage
    interface    = "scsi0"
    import_from  = proxmox_download_file.image.id
    file_format  = "qcow2"
    size         = 8
  }
}

resource "proxmox_virtual_environment_vm" "web" {
  count           = 3
  node_name       = var.node
  vm_id           = 201 + count.index
  name            = "web${count.index + 1}"
  tags            = ["example", "web"]
  stop_on_destroy = true

  clone {
    vm_id = proxmox_virtual_environment_vm.template.vm_id
    full  = false
  }

  initialization {
    datastore_id = var.storage

    ip_config {
      ipv4 {
        address = "${cidrhost(var.network, 201 + count.index)}/${local.prefix}"
        gateway = local.gateway
      }
    }

    user_account {
      username = "admin"
      keys     = [var.ssh_key]
    }
  }
}

resource "proxmox_virtual_environment_container" "cache" {
  node_name    = var.node
  vm_id        = 210
  unprivileged = true

  operating_system { template_file_id = proxmox_download_file.template.id }

  disk {
    datastore_id = var.storage
    size         = 2
  }

  network_interface {
    name   = "eth0"
    bridge = var.bridge
  }

  initialization {
    hostname = "cache"

    ip_config {
      ipv4 {
        address = "${cidrhost(var.network, 210)}/${local.prefix}"
        gateway = local.gateway
      }
    }

    user_account { keys = [var.ssh_key] }
  }
}
