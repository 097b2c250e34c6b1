<domain xmlns:qemu="http://libvirt.org/schemas/domain/qemu/1.0" type="kvm">
  <name>kvorum-100</name>
  <uuid>6015dc3c-b1e2-5616-add5-2a917a93d660</uuid>
  <memory unit="MiB">512</memory>
  <vcpu>1</vcpu>
  <os>
    <type arch="x86_64" machine="q35">hvm</type>
  </os>
  <features>
    <acpi/>
    <apic eoi="on"/>
    <pvspinlock state="on"/>
  </features>
  <cpu mode="host-passthrough" check="none">
    <topology sockets="1" dies="1" cores="1" threads="1"/>
  </cpu>
  <clock offset="utc"/>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>destroy</on_crash>
  <devices>
    <emulator>/usr/bin/qemu-system-x86_64</emulator>
    <disk type="file" device="disk">
      <driver name="qemu" type="raw" cache="none" detect_zeroes="on" io="io_uring"/>
      <source file="/images/100/a.raw"/>
      <target dev="sdao" bus="sata"/>
      <address type="drive" controller="0" bus="0" target="0" unit="0"/>
      <boot order="1"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="raw" cache="none" detect_zeroes="on" io="io_uring"/>
      <source file="/images/100/b.raw"/>
      <target dev="sdaf" bus="sata"/>
      <address type="drive" controller="1" bus="0" target="0" unit="0"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="raw" cache="none" detect_zeroes="on" io="io_uring"/>
      <source file="/images/100/c.raw"/>
      <target dev="sdae" bus="scsi"/>
      <address type="drive" controller="4" bus="0" target="0" unit="2"/>
    </disk>
    <controller type="scsi" index="4" model="lsilogic"/>
    <controller type="usb" model="piix3-uhci"/>
    <input type="tablet" bus="usb"/>
    <graphics type="vnc">
      <listen type="socket" socket="/run/kvorum/vnc/100.sock"/>
    </graphics>
    <graphics type="spice" passwd="expired" passwdValidTo="2000-01-01T00:00:00">
      <listen type="socket" socket="/run/kvorum/vnc/100.spice"/>
    </graphics>
    <video>
      <model type="virtio"/>
    </video>
    <memballoon model="virtio"/>
  </devices>
</domain>
