import type { ComponentChildren } from 'preact'
import type { PeerRow } from '../../http/live/protocol.js'
import { escapeInvisible, escapeInvisibleLines } from '../data/format.js'

/** Displays an untrusted string from the network. It isolates the text direction and escapes invisible characters. */
export function Text({ of, className = '' }: { readonly of: string; readonly className?: string }) {
  return (
    <bdi class={className} title={of.length > 24 ? escapeInvisible(of) : undefined}>
      {escapeInvisible(of)}
    </bdi>
  )
}

/** Like {@link Text}, but for the message of an error, whose line breaks it preserves. */
export function Message({ of }: { readonly of: string }) {
  return <bdi class="bad wrap">{escapeInvisibleLines(of)}</bdi>
}

/** Shows a peer's state as an icon, a word and a color. */
export function PeerStateBadge({ of: state }: { readonly of: PeerRow['state'] }) {
  return (
    <span class={`state ${state}`}>
      <StateIcon state={state} /> {state}
    </span>
  )
}

/** An icon for a peer state, for users who can't distinguish the colors. */
export function StateIcon({ state }: { readonly state: PeerRow['state'] }) {
  return (
    <svg class="glyph" viewBox="-6 -6 12 12" aria-hidden="true">
      <StateShape state={state} size={4.5} />
    </svg>
  )
}

/** The SVG shape for a peer state, centered on the origin. */
export function StateShape({ state, size }: { readonly state: PeerRow['state']; readonly size: number }) {
  const s = size
  if (state === 'alive') return <circle r={s} class="shape alive" />
  if (state === 'suspect') {
    return <path d={`M0 ${-1.25 * s}L${1.2 * s} ${0.9 * s}H${-1.2 * s}Z`} class="shape suspect" />
  }
  if (state === 'left') return <circle r={s * 0.8} class="shape left" />
  return <path d={`M${-s} ${-s}L${s} ${s}M${-s} ${s}L${s} ${-s}`} class="shape dead" />
}

/** A section of the page with a heading. */
export function Panel(props: {
  readonly title: string
  readonly note?: ComponentChildren
  readonly className?: string
  readonly children: ComponentChildren
}) {
  const { title, note, className = '', children } = props
  return (
    <section class={`panel ${className}`} aria-label={title}>
      <header>
        <h2>{title}</h2>
        {note !== undefined && <span class="note">{note}</span>}
      </header>
      {children}
    </section>
  )
}

/** A panel with the details of the selected row. `tools` are shown next to its close button. */
export function SidePanel(props: {
  readonly title: string
  readonly label: string
  readonly className?: string
  readonly close: () => void
  readonly tools?: ComponentChildren
  readonly children: ComponentChildren
}) {
  const { title, label, className = '', close, tools, children } = props
  return (
    <aside class={`value ${className}`} aria-label={label}>
      <header>
        <h2>
          <Text of={title} className="mono" />
        </h2>
        {tools}
        <button type="button" onClick={close} aria-label="Close">
          ✕
        </button>
      </header>
      {children}
    </aside>
  )
}

/** Shows the message of an error, if there is one. */
export function ErrorText({ of: error }: { readonly of: Error | undefined }) {
  return error ? (
    <p role="alert">
      <Message of={error.message} />
    </p>
  ) : null
}

/** A button with a row's name, which expands or collapses its child rows. */
export function ExpandButton(props: {
  readonly name: string
  readonly isOpen: boolean
  readonly onToggle: () => void
}) {
  const { name, isOpen, onToggle } = props
  return (
    <button type="button" class="plain" aria-expanded={isOpen} onClick={onToggle}>
      <span aria-hidden="true" class="twist">
        {isOpen ? '▾' : '▸'}
      </span>{' '}
      <Text of={name} className="mono" />
    </button>
  )
}
