import type { ComponentChildren } from 'preact'
import { useRef, useState } from 'preact/hooks'
import { escapeInvisibleLines } from '../data/format.js'
import { useFeed } from '../data/hooks.js'
import { useChangeWatch, useHold } from './settle.js'

/** How long a button stays inactive. This outlasts a double click, and the time it takes to notice a change. */
const settleMs = 750
/** How long the notice about an ignored click is shown. */
const noticeMs = 2_500
/** Maximum length of a form's result, in characters. */
const maxOutputLength = 2_000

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

/** Props for an {@link Action}. */
interface ActionProps {
  readonly label: string
  /** What the action applies to. It is part of the accessible name, which distinguishes actions with the same label. */
  readonly about?: string
  /**
   * Performs the action. `field` returns the value of the input with the given name. If it resolves with text or
   * throws, the text or the error's message is shown.
   */
  readonly act: (field: (name: string) => string) => Promise<string | void>
  /** The inputs, if the action has any. */
  readonly children?: ComponentChildren
}

/**
 * A button that changes something, with optional inputs. Renders nothing while the page is read-only.
 *
 * One gesture runs it once, on what the user saw: the button is briefly inactive after it has run and, unless the user
 * types its target, after it has appeared, moved or changed its meaning.
 */
export function Action(props: ActionProps) {
  return useWriteAccess().mayWrite ? <ActionForm {...props} /> : null
}

function ActionForm({ label, about, act, children }: ActionProps) {
  const { connection } = useFeed('status')
  const [result, setResult] = useState<{ readonly text: string | void; readonly isError?: true }>()
  const [isBusy, setBusy] = useState(false)
  const hold = useHold(settleMs)
  const notice = useHold(noticeMs)
  const button = useRef<HTMLButtonElement>(null)
  const name = about === undefined ? label : `${label} ${about}`
  useChangeWatch(button, name, hold.start)
  const isInactive = isBusy || hold.isActive
  const submit = async (event: SubmitEvent): Promise<void> => {
    event.preventDefault()
    if (isInactive) return isBusy ? undefined : notice.start()
    hold.start()
    notice.release()
    setBusy(true)
    try {
      if (connection.status !== 'live') throw new Error('Nothing was sent, because the page is out of date.')
      setResult({ text: await act(readFormFields(event)) })
    } catch (error) {
      setResult({ text: (error as Error).message, isError: true })
    }
    setBusy(false)
  }
  const { text = '', isError } = result ?? {}
  return (
    <form
      class={children === undefined ? 'act lone' : 'act'}
      aria-label={name}
      onSubmit={(event) => void submit(event)}
      onInput={() => {
        hold.release()
        setResult(undefined)
      }}
      onKeyDown={(event) => event.repeat && event.key === 'Enter' && event.preventDefault()}
    >
      {children}
      <button
        type="submit"
        ref={children === undefined ? button : null}
        aria-disabled={isInactive}
        onClick={(event) => event.detail > 1 && event.preventDefault()}
      >
        {label}
      </button>
      {notice.isActive && (
        <span class="notice" role="alert">
          Click ignored, because the page had just changed. Check it, and click again.
        </span>
      )}
      {text !== '' && !isBusy && (
        <output class={isError && 'bad'}>
          {escapeInvisibleLines(text.slice(0, maxOutputLength))}
          {text.length > maxOutputLength && '…'}
        </output>
      )}
    </form>
  )
}

/** A text input for an {@link Action}. */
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
  return <input {...shown} autocomplete="off" autocapitalize="off" spellcheck={false} />
}

/** Maximum length of a search. Two searches and the token must fit in one message to the peer. */
const maxSearchLength = 256

/** A search field that filters a list as the user types. */
export function SearchField(props: {
  readonly label: string
  readonly placeholder?: string
  readonly value: string
  readonly onChange: (text: string) => void
}) {
  const { label, placeholder = label, value, onChange } = props
  return (
    <input
      type="search"
      class="search"
      aria-label={label}
      maxLength={maxSearchLength}
      {...{ placeholder, value }}
      onInput={({ currentTarget }) => onChange(currentTarget.value.slice(0, maxSearchLength))}
    />
  )
}

/** Returns a function that reads the inputs of a submitted form by name. */
export function readFormFields({ currentTarget }: SubmitEvent): (name: string) => string {
  const data = new FormData(currentTarget as HTMLFormElement)
  return (name) => {
    const value = data.get(name)
    return typeof value === 'string' ? value : ''
  }
}
