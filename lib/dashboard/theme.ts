/** The `localStorage` key for the selected theme. */
const storageKey = 'telepathine.theme'

/** The page's color theme. `auto` follows the system setting. */
export type Theme = 'auto' | 'light' | 'dark'

const themes: readonly Theme[] = ['auto', 'light', 'dark']

/** The selected theme. */
export function currentTheme(): Theme {
  return themes.find((theme) => theme === storedTheme()) ?? 'auto'
}

/** Applies the theme saved on a previous visit. */
export function restoreTheme(): void {
  applyTheme(currentTheme())
}

/** Switches to the next theme and returns it. */
export function switchToNextTheme(): Theme {
  const next = themes[(themes.indexOf(currentTheme()) + 1) % themes.length] ?? 'auto'
  selectedTheme = next
  try {
    localStorage.setItem(storageKey, next)
  } catch {
    // Storage is disabled, so the theme only lasts until the page is closed.
  }
  applyTheme(next)
  return next
}

let selectedTheme: Theme | undefined

/** Returns the theme selected on this page or, failing that, on a previous visit. */
function storedTheme(): string | null {
  try {
    return selectedTheme ?? localStorage.getItem(storageKey)
  } catch {
    return null
  }
}

function applyTheme(theme: Theme): void {
  if (theme === 'auto') delete document.documentElement.dataset['theme']
  else document.documentElement.dataset['theme'] = theme
}
