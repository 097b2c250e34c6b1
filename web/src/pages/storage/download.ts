import { API_ROOT, encode, type Storage } from "@/api";
import { storagePath } from "@/state";

/** Let the browser save a volume. It streams the file itself, with the login cookie. */
export function downloadVolume(storage: Storage, volume: string) {
  const anchor = document.createElement("a");
  anchor.href = `${API_ROOT}${storagePath(storage)}/download?${encode({ volume })}`;
  anchor.download = "";
  anchor.click();
}
