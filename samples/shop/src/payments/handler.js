// Charges cards. The bank is a fake whose response depends on the card token.

import { cancelTimer, context, discard, failed, handler, log, publish, setTimer } from './sprag/index.js';
import * as config from './sprag/config.js';
import * as state from './sprag/state.js';

export const { describe, handle } = handler({
  PaymentRequested(message) {
    const { order, cents, card, country } = message.json();
    const answer = charge(card, cents);
    if (!answer.accepted) return decline(order, answer.why);
    if (!answer.needsConfirmation) return complete({ order, cents, country });
    state.setJson(`pending/${order}`, { order, cents, country });
    const timeout = Number(config.get('timeout_seconds')) * 1000;
    setTimer(`payment/${order}`, timeout, { eventType: 'PaymentTimedOut', json: { order } });
  },

  PaymentConfirmed: (message) => confirm(message.json().order),

  // The payment provider's webhook. The host has verified its signature.
  'payment_intent.succeeded': (message) => confirm(message.json().data.object.metadata.order),

  PaymentTimedOut(message) {
    const { order } = message.json();
    state.remove(`pending/${order}`);
    decline(order, 'the customer did not confirm in time');
  },
});

function confirm(order) {
  const payment = state.getJson(`pending/${order}`);
  if (payment === undefined) return discard(`order ${order} has no pending payment`);
  state.remove(`pending/${order}`);
  cancelTimer(`payment/${order}`);
  complete(payment);
}

function complete({ order, cents, country }) {
  state.setJson(`charge/${order}`, { cents, currency: config.get('currency') });
  publish({ entity: 'orders', eventType: 'OrderPaid', json: { order, cents } });
  publish({ entity: 'shipping', eventType: 'ShipmentRequested', json: { order, country } });
}

function decline(order, why) {
  publish({ entity: 'orders', eventType: 'PaymentDeclined', json: { order, why } });
}

function charge(card, cents) {
  // Succeeds on the third attempt, to demonstrate the endpoint's retry policy.
  if (card === 'tok_slow' && context.attempt() < 3) {
    throw failed('bank-timeout', `the bank timed out on attempt ${context.attempt()}`);
  }
  if (card === 'tok_declined') return { accepted: false, why: 'the bank declined the card' };
  const limit = Number(config.get('limit_cents'));
  if (cents > limit) {
    log.warn(`${cents} cents are over the limit of ${limit}`);
    return { accepted: false, why: 'over the limit' };
  }
  return { accepted: true, needsConfirmation: card === 'tok_pending' };
}
