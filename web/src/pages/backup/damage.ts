import type { Row } from "@/api";
import { t } from "@/lib/i18n";
import { type Field, isChecked } from "@/ui";

/** The checkbox without which a damaged or suspect backup is not restored. */
export function damageFields({ verification }: Row<"/nodes/{node}/storage/{storage}/content">): Field[] {
  if (!verification || verification.state === "ok") return [];
  const hint =
    verification.state === "failed"
      ? t`This backup has failed verification, so the restore may fail.`
      : t`This backup may share data with a damaged one, so the restore may fail.`;
  return [
    {
      name: "allow-damaged",
      label: t`Try it anyway`,
      type: "checkbox",
      wide: true,
      hint,
      validate: (value) => !isChecked(value) && t`Confirm this, or choose another backup.`,
    },
  ];
}
