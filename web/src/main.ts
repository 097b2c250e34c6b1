import { loadLanguage } from "@/lib/i18n";

loadLanguage().then(() => import("./app"));
