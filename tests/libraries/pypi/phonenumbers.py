from phonenumbers import PhoneNumberFormat, format_number, is_valid_number, parse


def run(_):
    numbers = [parse("030 123456", "DE"), parse("(201) 555-0123", "US"), parse("+44 20 7946 0958")]
    return [[format_number(number, PhoneNumberFormat.INTERNATIONAL), is_valid_number(number)] for number in numbers]
