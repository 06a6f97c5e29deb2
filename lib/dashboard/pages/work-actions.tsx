import { Action, Field, useWriteAccess } from '../components/form.js'
import { useSharedState } from '../data/hooks.js'
import { requireText, toJSONText } from '../data/input.js'
import { type Path, request } from '../data/request.js'

/** The prefix of worker apps' service names. */
export const appPrefix = 'apps/'

type ReadField = (name: string) => string

/** Forms for calling a service, and for starting or stopping an app. They are prefilled with `service`. */
export function ServiceActions({ service }: { readonly service: string }) {
  const { feed } = useSharedState()
  const { mayWrite, reason } = useWriteAccess()
  if (!mayWrite) return <p class="hint faint">{reason}</p>
  const app = service.startsWith(appPrefix) ? service.slice(appPrefix.length) : ''
  const send = async (field: ReadField): Promise<string> => {
    const path = ['jobs', requireText(field('service'), 'the name of a service')]
    const result = await request(feed, 'POST', path, { body: toJSONText(field('input')) })
    return `The service returned ${JSON.stringify(result)}`
  }
  const start = async (field: ReadField): Promise<string> => {
    await request(feed, 'PUT', parseAppPath(field('app')), { body: '{}' })
    return 'Start requested. The App column shows whether it succeeds.'
  }
  const stop = async (field: ReadField): Promise<string> => {
    const path = parseAppPath(field('app'))
    // This fails for an unknown app. A mistyped name would otherwise leave the intended app running.
    await request(feed, 'GET', path)
    await request(feed, 'DELETE', path)
    return 'Stop requested. The App column shows when it has stopped.'
  }
  return (
    <div class="acts">
      <Action label="Send" act={send}>
        <Field name="service" label="service" value={service} />
        <Field name="input" label="input: JSON or text" wide />
      </Action>
      <Action label="Start" act={start}>
        <Field name="app" label="app: folder/worker" value={app} />
      </Action>
      <Action label="Stop" act={stop}>
        <Field name="app" label="app: folder/worker" value={app} />
      </Action>
    </div>
  )
}

/** Accepts an app's name with or without the prefix that the list of services shows. */
function parseAppPath(text: string): Path {
  const [, folder, worker] = /^(?:apps\/)?([^/]+)\/([^/]+)$/.exec(text.trim()) ?? []
  if (folder !== undefined && worker !== undefined) return ['apps', folder, worker]
  throw new Error('Enter the name of an app in the form folder/worker.')
}
