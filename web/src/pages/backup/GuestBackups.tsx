import type { Guest } from "@/api";
import { backUpAction } from "@/pages/guest/actions";
import { Button } from "@/ui";
import { BackupTable } from "./Backups";
import { Coverage } from "./Coverage";
import { backupPlaces } from "./sources";

export default function GuestBackups({ guest }: { guest: Guest }) {
  return (
    <>
      <BackupTable
        places={backupPlaces(guest.node)}
        guest={guest}
        toolbar={<Button {...backUpAction(guest)} primary />}
      />
      <Coverage vmid={guest.vmid} />
    </>
  );
}
