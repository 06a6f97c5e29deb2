import { rateLimit } from 'express-rate-limit'
import session from 'express-session'
import { Keyv } from 'keyv'
import { keyvStore, rateLimitStore, sessionStore } from 'telepathine/stores'
import type { Queue } from 'telepathine/work'

export async function useStores(queue: Queue): Promise<[number, number | undefined]> {
  session({ store: sessionStore(session, queue.store('sessions')), secret: 's' })
  rateLimit({ store: rateLimitStore(queue.store('limit')) })
  await new Keyv(keyvStore(queue.store<string>('cache'))).clear()

  const counts = queue.store<number>('counts')
  // @ts-expect-error: the store has numbers
  await counts.set('k', 'one')
  // @ts-expect-error: the function must not be async
  await counts.update('k', async () => 1)
  await counts.update('k', () => undefined)
  await counts.update(
    'k',
    () => 1,
    (present) => present ?? Date.now() + 1_000,
  )
  return [await counts.update('k', (old = 0) => old + 1), await counts.get('k')]
}
