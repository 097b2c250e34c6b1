import type { Row } from "@/api";
import { type Field, isChecked } from "@/ui";

/** The checkbox without which a damaged or suspect backup is not restored. */
export function damageFields({ verification }: Row<"/nodes/{node}/storage/{storage}/content">): Field[] {
  if (!verification || verification.state === "ok") return [];
  const problem = verification.state === "failed" ? "has failed verification" : "may share data with a damaged one";
  return [
    {
      name: "allow-damaged",
      label: "Try it anyway",
      type: "checkbox",
      wide: true,
      hint: `This backup ${problem}, so the restore may fail.`,
      validate: (value) => !isChecked(value) && "Confirm this, or choose another backup.",
    },
  ];
}
