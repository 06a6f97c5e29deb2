import type { PeerPort } from '../../peer/port.js'
import type { RPCClient } from '../client/client.js'
import { isFromWorker, type Message, MessageKind, readMessages, readSerials, readU32 } from './frame.js'
import { readAdvert } from '../routing/adverts.js'
import type { ServiceRegistry } from '../routing/service-registry.js'
import type { RPCServer } from '../server/server.js'
import type { Session } from './connection-loss-handler.js'

/** The components of a peer that handle incoming messages. */
export interface MessageReceivers {
  readonly port: PeerPort
  readonly client: RPCClient
  readonly server: RPCServer
  readonly registry: ServiceRegistry
}

/** Passes each message in a frame to the client or the server. Returns false if the frame is malformed. */
export function receiveMessages(receivers: MessageReceivers, session: Session, frame: Buffer): boolean {
  return readMessages(frame, (message) =>
    isFromWorker(message.kind)
      ? handleWorkerMessage(receivers, session, message)
      : handleCallerMessage(receivers, session, message),
  )
}

function handleCallerMessage({ port, server }: MessageReceivers, session: Session, message: Message): boolean {
  const { frame, kind, serial, at, end } = message
  switch (kind) {
    case MessageKind.call:
      return server.call(session, message)
    case MessageKind.cancel:
      server.cancel(session, serial)
      return at === end
    case MessageKind.inputFragment:
      return server.handleInputFragment(session, message)
    case MessageKind.credit:
      if (end - at === 4) session.incoming.get(serial)?.addCredit(readU32(frame, at))
      return end - at === 4
    case MessageKind.outputAck:
      if (end - at === 4) session.fragments.handleAck(MessageKind.outputFragment, serial, readU32(frame, at))
      return end - at === 4
    case MessageKind.verifyRunning:
      server.rejectUnknownCalls(session, readSerials(frame, at, end))
      return true
    case MessageKind.probe:
      server.replies.respondToProbe(session)
      return at === end
    default:
      // An unknown kind comes from a newer release, so skip the message and treat the frame as valid.
      port.counters.unknownFrames++
      return true
  }
}

function handleWorkerMessage(
  { port, client, registry }: MessageReceivers,
  session: Session,
  message: Message,
): boolean {
  const { frame, kind, serial, at, end } = message
  switch (kind) {
    case MessageKind.accept:
      return client.handleAccepted(session, message)
    case MessageKind.reject:
      return client.handleRejected(session, message)
    case MessageKind.result:
    case MessageKind.failure:
    case MessageKind.chunk:
      return client.handleOutputMessage(session, message)
    case MessageKind.outputFragment:
      return client.handleOutputFragment(session, message)
    case MessageKind.inputAck:
      if (end - at === 4) session.fragments.handleAck(MessageKind.inputFragment, serial, readU32(frame, at))
      return end - at === 4
    case MessageKind.verifyAwaited:
      client.cancelSettledCalls(session, readSerials(frame, at, end))
      return true
    case MessageKind.position:
      if (end - at === 4) client.handleStreamPosition(session, serial, readU32(frame, at))
      return end - at === 4
    case MessageKind.load:
      return client.handleProbeResponse(session, message)
    case MessageKind.advert:
      registry.reportLoad(session.name, readAdvert(frame.subarray(at, end)))
      return true
    default:
      port.counters.unknownFrames++
      return true
  }
}
