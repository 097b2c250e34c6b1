"""The network card models of a VM, apart from the option table, which is slow to import."""

NIC_MODELS = (
    *("virtio", "e1000", "e1000e", "rtl8139", "vmxnet3", "ne2k_pci", "pcnet", "i82551", "i82557b", "i82559er"),
    *("e1000-82540em", "e1000-82544gc", "e1000-82545em"),
)
