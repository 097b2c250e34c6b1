// MkDocs' search reads this global. The page's security policy forbids the usual inline script.
globalThis.base_url = ".";
