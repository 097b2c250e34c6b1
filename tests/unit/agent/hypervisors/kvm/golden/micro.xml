<domain xmlns:qemu="http://libvirt.org/schemas/domain/qemu/1.0" type="qemu">
  <name>kvorum-100</name>
  <uuid>6015dc3c-b1e2-5616-add5-2a917a93d660</uuid>
  <memory unit="MiB">16</memory>
  <vcpu>1</vcpu>
  <os>
    <type arch="x86_64" machine="pc">hvm</type>
  </os>
  <features>
    <acpi/>
    <apic/>
    <tcg>
      <tb-cache unit="MiB">32</tb-cache>
    </tcg>
  </features>
  <cpu mode="custom" match="exact" check="none">
    <model fallback="allow">qemu64</model>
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
      <source file="/images/100/vm-100-disk-0.raw"/>
      <target dev="sda" bus="scsi"/>
      <address type="drive" controller="0" bus="0" target="0" unit="0"/>
      <boot order="1"/>
    </disk>
    <controller type="scsi" index="0" model="virtio-scsi"/>
    <controller type="usb" model="none"/>
    <serial type="unix">
      <source mode="bind" path="/run/kvorum/serial/100.serial0"/>
      <log file="/var/log/kvorum/console/100.log" append="on"/>
      <target port="0"/>
    </serial>
    <memballoon model="none"/>
  </devices>
</domain>
