/**
 * Overrides the browser's language if `Intl` rejects it, as with `en-US@posix` in a browser without a locale. Import
 * this before uPlot, which passes the language to `Intl` on load.
 */
try {
  Intl.getCanonicalLocales(navigator.language)
} catch {
  Object.defineProperty(navigator, 'language', { value: 'en-US' })
}
