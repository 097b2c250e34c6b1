/** Keyboard layouts, by QEMU's name for them. A combining accent stands for a dead key, and a space for no character. */
import { t, verbatim } from "@/lib/i18n";

export interface Layout {
  name: string;
  /** The character of each key in `KEYS`, alone and with Shift. */
  plain: string;
  shift: string;
  /** Pairs of a character and the plain character of the key that types it with AltGr. */
  altGr: string;
}

const named = (prefix: string, names: string) => [...names].map((name) => prefix + name);

/** Physical keys, as `KeyboardEvent.code` names them. */
export const KEYS = verbatim([
  ["Backquote", named("Digit", "1234567890"), "Minus", "Equal"],
  [named("Key", "QWERTYUIOP"), "BracketLeft", "BracketRight"],
  [named("Key", "ASDFGHJKL"), "Semicolon", "Quote", "Backslash"],
  ["IntlBackslash", named("Key", "ZXCVBNM"), "Comma", "Period", "Slash", "IntlRo"],
]).flat(2);

export const LAYOUTS: Record<string, Layout> = {
  "en-us": {
    name: t`English (US)`,
    plain: verbatim("`1234567890-=qwertyuiop[]asdfghjkl;'\\ zxcvbnm,./"),
    shift: '~!@#$%^&*()_+QWERTYUIOP{}ASDFGHJKL:"| ZXCVBNM<>?',
    altGr: "",
  },
  "en-gb": {
    name: t`English (UK)`,
    plain: verbatim("`1234567890-=qwertyuiop[]asdfghjkl;'#\\zxcvbnm,./"),
    shift: '¬!"£$%^&*()_+QWERTYUIOP{}ASDFGHJKL:@~|ZXCVBNM<>?',
    altGr: "€4",
  },
  da: {
    name: t`Danish`,
    plain: "½1234567890+\u0301qwertyuiopå\u0308asdfghjklæø'<zxcvbnm,.-",
    shift: '§!"#¤%&/()=?\u0300QWERTYUIOPÅ\u0302ASDFGHJKLÆØ*>ZXCVBNM;:_',
    altGr: "@2 £3 $4 {7 [8 ]9 }0 |\u0301 €e \u0303\u0308 \\< µm",
  },
  fr: {
    name: t`French`,
    plain: "²&é\"'(-è_çà)=azertyuiop\u0302$qsdfghjklmù*<wxcvbn,;:!",
    shift: " 1234567890°+AZERTYUIOP\u0308£QSDFGHJKLM%µ>WXCVBN?./§",
    altGr: "~é #\" {' [( |- `è \\_ ^ç @à ]) }= €e",
  },
  "fr-be": {
    name: t`French (Belgium)`,
    plain: "²&é\"'(§è!çà)-azertyuiop\u0302$qsdfghjklmùµ<wxcvbn,;:=",
    shift: "³1234567890°_AZERTYUIOP\u0308*QSDFGHJKLM%£>WXCVBN?./+",
    altGr: '|& @é #" ^§ {ç }à €e [\u0302 ]$ \u0301ù \u0300µ \\< \u0303=',
  },
  de: {
    name: t`German`,
    plain: "\u03021234567890ß\u0301qwertzuiopü+asdfghjklöä#<yxcvbnm,.-",
    shift: "°!\"§$%&/()=?\u0300QWERTZUIOPÜ*ASDFGHJKLÖÄ'>YXCVBNM;:_",
    altGr: "²2 ³3 {7 [8 ]9 }0 \\ß @q €e ~+ |< µm",
  },
  "de-ch": {
    name: t`German (Switzerland)`,
    plain: "§1234567890'\u0302qwertzuiopü\u0308asdfghjklöä$<yxcvbnm,.-",
    shift: '°+"*ç%&/()=?\u0300QWERTZUIOPè!ASDFGHJKLéà£>YXCVBNM;:_',
    altGr: "@2 #3 |7 \u0301' \u0303\u0302 €e [ü ]\u0308 {ä }$ \\<",
  },
  it: {
    name: t`Italian`,
    plain: "\\1234567890'ìqwertyuiopè+asdfghjklòàù<zxcvbnm,.-",
    shift: '|!"£$%&/()=?^QWERTYUIOPé*ASDFGHJKLç°§>ZXCVBNM;:_',
    altGr: "{7 }0 `' ~ì €e [è ]+ @ò #à",
  },
  no: {
    name: t`Norwegian`,
    plain: "|1234567890+\\qwertyuiopå\u0308asdfghjkløæ'<zxcvbnm,.-",
    shift: '§!"#¤%&/()=?\u0300QWERTYUIOPÅ\u0302ASDFGHJKLØÆ*>ZXCVBNM;:_',
    altGr: "@2 £3 $4 {7 [8 ]9 }0 \u0301\\ €e \u0303\u0308 µm",
  },
  pl: {
    name: t`Polish`,
    plain: verbatim("`1234567890-=qwertyuiop[]asdfghjkl;'\\ zxcvbnm,./"),
    shift: '~!@#$%^&*()_+QWERTYUIOP{}ASDFGHJKL:"| ZXCVBNM<>?',
    altGr: "ąa ćc ęe łl ńn óo śs źx żz",
  },
  pt: {
    name: t`Portuguese`,
    plain: "\\1234567890'«qwertyuiop+\u0301asdfghjklçº\u0303<zxcvbnm,.-",
    shift: '|!"#$%&/()=?»QWERTYUIOP*\u0300ASDFGHJKLÇª\u0302>ZXCVBNM;:_',
    altGr: "@2 £3 §4 {7 [8 ]9 }0 €e \u0308+",
  },
  "pt-br": {
    name: t`Portuguese (Brazil)`,
    plain: "'1234567890-=qwertyuiop\u0301[asdfghjklç\u0303]\\zxcvbnm,.;/",
    shift: '"!@#$%\u0308&*()_+QWERTYUIOP\u0300{ASDFGHJKLÇ\u0302}|ZXCVBNM<>:?',
    altGr: "²2 ³3 £4 §=",
  },
  es: {
    name: t`Spanish`,
    plain: "º1234567890'¡qwertyuiop\u0300+asdfghjklñ\u0301ç<zxcvbnm,.-",
    shift: 'ª!"·$%&/()=?¿QWERTYUIOP\u0302*ASDFGHJKLÑ\u0308Ç>ZXCVBNM;:_',
    altGr: "\\º |1 @2 #3 ~4 €e [\u0300 ]+ {\u0301 }ç",
  },
  sv: {
    name: t`Swedish or Finnish`,
    plain: "§1234567890+\u0301qwertyuiopå\u0308asdfghjklöä'<zxcvbnm,.-",
    shift: '½!"#¤%&/()=?\u0300QWERTYUIOPÅ\u0302ASDFGHJKLÖÄ*>ZXCVBNM;:_',
    altGr: "@2 £3 $4 {7 [8 ]9 }0 \\+ €e \u0303\u0308 |< µm",
  },
};
