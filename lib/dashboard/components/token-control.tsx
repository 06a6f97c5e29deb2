import { useCallback, useState } from 'preact/hooks'
import { useFeed } from '../data/hooks.js'
import { readFormFields } from './form.js'

/**
 * The control for entering or clearing the access token. If the peer isn't configured with a token, this renders only a
 * "writable" or "read-only" label.
 */
export function TokenControl() {
  const { mirror, connection } = useFeed('status')
  const [isOpen, setOpen] = useState(connection.wasTokenRejected)
  const { self } = mirror
  if (connection.missingTokenReason !== undefined) return null
  if (connection.status === 'denied') return <UnlockForm hint="Access token required." />
  if (self === undefined) return null
  if (self.writes !== 'token') return <span class="tag">{self.writes === 'open' ? 'writable' : 'read-only'}</span>
  if (isOpen && !self.mayWrite) return <UnlockForm close={() => setOpen(false)} />
  return (
    <button type="button" onClick={() => (self.mayWrite ? connection.lock() : setOpen(true))}>
      {self.mayWrite ? 'Lock' : 'Unlock'}
    </button>
  )
}

function UnlockForm({ hint = '', close }: { readonly hint?: string; readonly close?: () => void }) {
  const { connection } = useFeed('status')
  // A new callback would run, and take the focus, on every render.
  const focus = useCallback((input: HTMLInputElement | null) => input?.focus(), [])
  const reason = connection.wasTokenRejected ? 'Wrong token.' : hint
  const submit = (event: SubmitEvent): void => {
    event.preventDefault()
    const token = readFormFields(event)('token').trim()
    if (token !== '') connection.unlock(token)
    ;(event.currentTarget as HTMLFormElement).reset()
  }
  const cancel = (): void => {
    connection.wasTokenRejected = false
    close?.()
  }
  return (
    <form class="unlock" aria-label="Unlock" onSubmit={submit} onKeyDown={({ key }) => key === 'Escape' && cancel()}>
      {reason !== '' && (
        <span class="bad" role="alert">
          {reason}
        </span>
      )}
      <input
        name="token"
        type="password"
        placeholder="token"
        aria-label="Token"
        autocomplete="current-password"
        ref={focus}
      />
      <button type="submit">Unlock</button>
      {close && (
        <button type="button" onClick={cancel}>
          Cancel
        </button>
      )}
    </form>
  )
}
