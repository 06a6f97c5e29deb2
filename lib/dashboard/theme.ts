/** The name under which the browser stores the selected theme. */
const storageKey = 'telepathine.theme'

/** The colours of the page. `auto` follows the system. */
export type Theme = 'auto' | 'light' | 'dark'

const themes: readonly Theme[] = ['auto', 'light', 'dark']

/** The selected theme. */
export function currentTheme(): Theme {
  return themes.find((theme) => theme === storedTheme()) ?? 'auto'
}

/** Applies the theme of the previous visit. */
export function restoreTheme(): void {
  applyTheme(currentTheme())
}

/** Switches to the next theme and returns it. */
export function nextTheme(): Theme {
  const next = themes[(themes.indexOf(currentTheme()) + 1) % themes.length] ?? 'auto'
  selectedTheme = next
  try {
    localStorage.setItem(storageKey, next)
  } catch {
    // storage is disabled: the theme lasts until the page is closed
  }
  applyTheme(next)
  return next
}

let selectedTheme: Theme | undefined

/** The theme selected on this page or on the previous visit. */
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
