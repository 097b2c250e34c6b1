"""Code that Kvorum's own packages share. Nothing in this package is public: any release may change or remove it."""
