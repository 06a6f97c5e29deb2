/** An Express server that keeps sessions in PostgreSQL, using this library's store or connect-pg-simple. */
import { once } from 'node:events'
import { createRequire } from 'node:module'
import type { AddressInfo } from 'node:net'
import type Express from 'express'
import type Session from 'express-session'
import { sessionStore } from '../../lib/store-adapters/index.js'
import { openQueue } from '../../lib/work/index.js'
import { payload } from '../lib/payload.js'
import { requireAlternative } from '../lib/alternatives.js'
import { serve } from '../lib/serve.js'

type ConnectPg = (base: typeof Session) => new (options: object) => Session.Store

interface SessionData {
  text?: string
  writes?: number
}

// Load Express from the repository's own dependencies, so that this library can be measured without bench/rivals.
const load = createRequire(import.meta.url)
const express = load('express') as typeof Express
const session = load('express-session') as typeof Session

const connectPg = (disableTouch: boolean) => async (conString: string) =>
  new (requireAlternative<ConnectPg>('connect-pg-simple')(session))({
    conString,
    disableTouch,
    createTableIfMissing: true,
  })

const stores = {
  ours: async (url: string) => sessionStore(session, (await openQueue(url)).store('sessions')),
  pgSessions: connectPg(false),
  pgSessionsUntouched: connectPg(true),
}

const commands = {
  /** Starts the server, and returns its port. */
  async listen(side: keyof typeof stores, url: string): Promise<number> {
    const [app, store] = [express(), await stores[side](url)]
    app.use(
      session({ store, secret: 'bench', resave: false, saveUninitialized: false, cookie: { maxAge: 86_400_000 } }),
    )
    app.get('/read', (request, response) => void response.send(`${(request.session as SessionData).writes} writes`))
    app.get('/write', (request, response) => {
      const content = request.session as SessionData
      content.writes = (content.writes ?? 0) + 1
      content.text = payload(content.writes)
      response.send(`${content.writes} writes`)
    })
    const server = app.listen(0, '127.0.0.1')
    // Keep connections open while the other implementations are being measured.
    server.keepAliveTimeout = 0
    await once(server, 'listening')
    return (server.address() as AddressInfo).port
  },
}

/** Commands for the parent process. */
export type SessionsCommands = typeof commands

serve(commands)
