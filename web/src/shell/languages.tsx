import { Check, Languages } from "lucide-preact";
import { LANGUAGES, language, setLanguage } from "@/lib/i18n";
import { type Action, Menu } from "@/ui";

export const languageActions = (): Action[] =>
  Object.entries(LANGUAGES).map(([code, label], index) => ({
    label,
    icon: language === code ? Check : Languages,
    startsGroup: !index,
    run: () => setLanguage(code),
  }));

export const LanguageMenu = () => (
  <div class="language-menu">
    <Menu label={LANGUAGES[language]} icon={Languages} actions={languageActions()} />
  </div>
);
