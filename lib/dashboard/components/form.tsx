import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { escapeInvisible } from '../data/format.js'
import { useFeed, useSharedState } from '../data/hooks.js'
import { type RequestResult, request } from '../data/request.js'

/** Returns whether this page has write access to the peer. If it doesn't, `reason` explains why to the user. */
export function useWriteAccess(): { readonly mayWrite: boolean; readonly reason: string } {
  const { mirror } = useFeed('status')
  const { writes, mayWrite = false } = mirror.self ?? {}
  const reason =
    writes === 'never'
      ? 'This page is read-only because the peer has no access token. Restart it with http.token or --token.'
      : 'This page is read-only. Click Unlock and enter the access token for full access.'
  return { mayWrite, reason }
}

/**
 * A form with a single submit button, which shows the result of its last request. Renders nothing while the page is
 * read-only.
 */
export function ActionForm({
  label,
  about,
  act,
  children,
}: {
  readonly label: string
  /**
   * Text appended to the form's accessible name, so that screen reader users can distinguish forms with the same label.
   */
  readonly about?: string
  /** Sends the request. `field` returns the value of the input with the given name. */
  readonly act: (field: (name: string) => string) => Promise<RequestResult>
  readonly children: ComponentChildren
}) {
  const { mayWrite } = useWriteAccess()
  const [result, setResult] = useState<RequestResult>()
  const [isBusy, setBusy] = useState(false)
  if (!mayWrite) return null
  const submit = (event: SubmitEvent): void => {
    event.preventDefault()
    setBusy(true)
    void act(readFormFields(event)).then((received) => {
      setResult(received)
      setBusy(false)
    })
  }
  return (
    <form class="act" aria-label={about === undefined ? label : `${label} ${about}`} onSubmit={submit}>
      {children}
      <button type="submit" disabled={isBusy}>
        {label}
      </button>
      {result && <output class={result.isOk ? 'good' : 'bad'}>{escapeInvisible(result.text.slice(0, 2_000))}</output>}
    </form>
  )
}

/**
 * Returns a function that takes a method, path and body, and creates the `act` callback for an {@link ActionForm}
 * without inputs. `done` is called after each successful request.
 */
export function useActions(done?: () => void) {
  const { feed } = useSharedState()
  return (method: string, path: string, json?: unknown) => async (): Promise<RequestResult> => {
    const result = await request(feed, method, path, json)
    if (!result.isOk) return result
    done?.()
    return { isOk: true, text: 'done' }
  }
}

/** A text input for an {@link ActionForm}. */
export function Field({
  name,
  label,
  value = '',
  wide = false,
}: {
  readonly name: string
  readonly label: string
  readonly value?: string
  readonly wide?: boolean
}) {
  const shown = { name, placeholder: label, 'aria-label': label, defaultValue: value, class: wide ? 'wide' : '' }
  return <input {...shown} autocomplete="off" spellcheck={false} />
}

/** Returns a function that reads the inputs of a submitted form by name. */
export function readFormFields({ currentTarget }: SubmitEvent): (name: string) => string {
  const data = new FormData(currentTarget as HTMLFormElement)
  return (name) => {
    const value = data.get(name)
    return typeof value === 'string' ? value : ''
  }
}

/**
 * The control for entering or clearing the access token. If the peer isn't configured with a token, this renders only a
 * "writable" or "read-only" label.
 */
export function TokenControl() {
  const { feed } = useSharedState()
  const { mirror, status, wasTokenRejected, missingTokenReason } = useFeed('status')
  const [isOpen, setOpen] = useState(false)
  const { self } = mirror
  if (missingTokenReason !== undefined) return null
  if (status !== 'denied' && self?.writes !== 'token') {
    return <span class="tag">{self?.writes === 'open' ? 'writable' : 'read-only'}</span>
  }
  if (self?.mayWrite && status !== 'denied') {
    return (
      <button type="button" onClick={() => feed.authorize(undefined)}>
        Lock
      </button>
    )
  }
  const reason = wasTokenRejected ? 'Wrong token.' : status === 'denied' ? 'Access token required.' : ''
  if (!isOpen && status !== 'denied' && !wasTokenRejected) {
    return (
      <button type="button" onClick={() => setOpen(true)}>
        Unlock
      </button>
    )
  }
  const submit = (event: SubmitEvent): void => {
    event.preventDefault()
    const token = readFormFields(event)('token')
    if (token !== '') feed.authorize(token)
    setOpen(false)
  }
  return (
    <form class="unlock" aria-label="Unlock" onSubmit={submit}>
      <input
        name="token"
        type="password"
        placeholder="token"
        aria-label="Token"
        autocomplete="current-password"
        ref={(input) => input?.focus()}
        onKeyDown={({ key }) => key === 'Escape' && setOpen(false)}
      />
      <button type="submit">Unlock</button>
      {reason !== '' && (
        <span class="bad" role="alert">
          {reason}
        </span>
      )}
    </form>
  )
}
